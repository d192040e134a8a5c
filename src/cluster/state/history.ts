/**
 * The history of the cluster: its earlier configurations, and which host held which subnet when. The history is
 * replicated state, so it is the same on every host, needs no quorum, and survives the compaction of the log. It is
 * recorded by comparing the state before and after each command, so that no command can forget to record a change. When
 * the history is full, the oldest entries are dropped. Pure.
 */
import { CONFIG_HISTORY_MAX, TENURES_MAX, TENURES_PER_SUBNET_MAX } from '../../config/limits.ts';
import { type NetworkConfig, networkConfig } from '../../config/network-config.ts';
import { type Cidr, cidrsOverlap } from '../../lib/net/cidr.ts';
import { cidr, list, nullable, object, type Parsed } from '../../lib/strict-json.ts';
import { revision } from './command.ts';
import { type ClusterTime, clusterTime, type Lease, type NodeId, nodeId, subnetsOf } from './lease.ts';
import { PROFILE } from './member.ts';

const configChange = object({
  revision,
  time: clusterTime,
  /** The host where the change was asked for; null if that is not known. */
  by: nullable(nodeId),
  config: networkConfig,
});

/** One uninterrupted period in which a host held a subnet. */
const tenure = object({
  subnet: cidr,
  nodeId,
  /** The name of the host when it got the subnet; null if the host was not a member then. */
  name: nullable(PROFILE.name),
  /** When the host got the subnet; null if that was before the history began. */
  from: nullable(clusterTime),
  /** When the tenure ended; null while the host holds the subnet. */
  until: nullable(clusterTime),
});
type Tenure = Parsed<typeof tenure>;

export const history = object({
  /** The configurations, the oldest first; the last one is the current one. */
  configs: list(configChange, CONFIG_HISTORY_MAX),
  /** The tenures of all subnets, ordered by their beginning. */
  tenures: list(tenure, TENURES_MAX),
});
export type History = Parsed<typeof history>;

/** The part of the replicated state that the history records. */
interface Recorded {
  readonly time: ClusterTime;
  readonly config: NetworkConfig;
  readonly configRevision: number;
  readonly leases: ReadonlyMap<Cidr, Lease>;
  readonly members: ReadonlyMap<NodeId, { readonly name: string }>;
  readonly history: History;
}

/** The history of a new cluster. Leases that are taken over from flannel have no known beginning. */
export function beginHistory(state: Omit<Recorded, 'history'>, by: NodeId | null): History {
  const { time, config, configRevision } = state;
  const tenures = [...holders(state.leases)].map(([subnet, holder]) => ({
    ...beginTenure(state, subnet, holder),
    from: null,
  }));
  return { configs: [{ revision: configRevision, time, by, config }], tenures };
}

/** Returns the state `after` a command, with the changes since `before` added to its history. */
export function recordHistory<S extends Recorded>(before: Recorded, after: S, by: NodeId | null): S {
  const { history, time, config, configRevision } = after;
  const change = { revision: configRevision, time, by, config };
  const configs =
    before.configRevision === configRevision
      ? history.configs
      : [...history.configs, change].slice(-CONFIG_HISTORY_MAX);
  const tenures =
    before.leases === after.leases ? history.tenures : updatedTenures(before, after, history.tenures);
  if (configs === history.configs && tenures === history.tenures) return after;
  return { ...after, history: { configs, tenures } };
}

/** The tenures (periods in which a host held a subnet) of all subnets that overlap `subnet`, newest first. */
export function tenuresOver({ tenures }: History, subnet: Cidr): readonly Tenure[] {
  return tenures.filter((one) => cidrsOverlap(one.subnet, subnet)).reverse();
}

/**
 * The tenures (periods in which a host held a subnet) that include `time`. A tenure whose start is unknown includes all
 * times before its end.
 */
export function tenuresAt({ tenures }: History, time: number): readonly Tenure[] {
  return tenures.filter(({ from, until }) => (from ?? 0) <= time && (until === null || time < until));
}

function updatedTenures(before: Recorded, after: Recorded, tenures: readonly Tenure[]): readonly Tenure[] {
  const then = holders(before.leases, after.leases);
  const now = holders(after.leases, before.leases);
  const isOver = ({ subnet, until }: Tenure): boolean =>
    until === null && then.get(subnet) !== now.get(subnet);
  const begun = [...now].filter(([subnet, holder]) => then.get(subnet) !== holder);
  if (begun.length === 0 && !tenures.some(isOver)) return tenures;
  const ended = tenures.map((one) => (isOver(one) ? { ...one, until: after.time } : one));
  return bounded([...ended, ...begun.map(([subnet, holder]) => beginTenure(after, subnet, holder))]);
}

/** Enforces TENURES_PER_SUBNET_MAX and then TENURES_MAX by dropping the oldest tenures that have ended. */
function bounded(tenures: readonly Tenure[]): readonly Tenure[] {
  // Only a subnet with a tenure that has ended can have too many, and most subnets have none.
  const counts = new Map(tenures.filter(({ until }) => until !== null).map(({ subnet }) => [subnet, 0]));
  let excess = tenures.length - TENURES_MAX;
  const kept = tenures.toReversed().filter(({ subnet, until }) => {
    const newer = counts.get(subnet);
    if (newer === undefined) return true;
    counts.set(subnet, newer + 1);
    if (until === null || newer < TENURES_PER_SUBNET_MAX) return true;
    excess--;
    return false;
  });
  return kept.reverse().filter(({ until }) => until === null || excess-- <= 0);
}

/** Maps each leased subnet to its host. To save time, skips leases that `unchanged` holds as the identical object. */
function holders(leases: Recorded['leases'], unchanged?: Recorded['leases']): ReadonlyMap<Cidr, NodeId> {
  const all = new Map<Cidr, NodeId>();
  for (const [key, lease] of leases)
    if (unchanged?.get(key) !== lease) for (const subnet of subnetsOf(lease)) all.set(subnet, lease.nodeId);
  return all;
}

function beginTenure({ members, time }: Omit<Recorded, 'history'>, subnet: Cidr, holder: NodeId): Tenure {
  return { subnet, nodeId: holder, name: members.get(holder)?.name ?? null, from: time, until: null };
}
