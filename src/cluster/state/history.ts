/**
 * The history of the cluster: its earlier configurations, and which host held which subnet when. The history is
 * replicated state, so it is the same on every host, needs no quorum, and survives the compaction of the log. It is
 * recorded by comparing the state before and after each command, so that no command can forget to record a change. When
 * the history is full, the oldest entries are dropped. Pure.
 */
import { CONFIG_HISTORY_MAX, LEASE_PERIODS_MAX, LEASE_PERIODS_PER_SUBNET_MAX } from '../../config/limits.ts';
import { type NetworkConfig, networkConfig } from '../../config/network-config.ts';
import { type Cidr, cidrsOverlap } from '../../lib/net/cidr.ts';
import { cidr, list, nullable, object, type Parsed } from '../../lib/text/strict-json.ts';
import { revision } from './command.ts';
import { type ClusterTime, clusterTime, type Lease, subnetsOf } from './leases/lease.ts';
import { PROFILE } from './members/member.ts';
import { type NodeId, nodeId } from './members/node-id.ts';

const configChange = object({
  revision,
  time: clusterTime,
  /** The host where the change was asked for; null if that is not known. */
  by: nullable(nodeId),
  config: networkConfig,
});

/** One uninterrupted period in which a host held a subnet. */
const period = object({
  subnet: cidr,
  nodeId,
  /** The name of the host when it got the subnet; null if the host was not a member then. */
  name: nullable(PROFILE.name),
  /** When the host got the subnet; null if that was before the history began. */
  from: nullable(clusterTime),
  /** When the lease period ended; null while the host holds the subnet. */
  until: nullable(clusterTime),
});
type LeasePeriod = Parsed<typeof period>;

export const history = object({
  /** The configurations, the oldest first; the last one is the current one. */
  configs: list(configChange, CONFIG_HISTORY_MAX),
  /** The lease periods of all subnets, ordered by their beginning. */
  tenures: list(period, LEASE_PERIODS_MAX),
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
    ...beginPeriod(state, subnet, holder),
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
    before.leases === after.leases ? history.tenures : updatedPeriods(before, after, history.tenures);
  if (configs === history.configs && tenures === history.tenures) return after;
  return { ...after, history: { configs, tenures } };
}

/** The lease periods of all subnets that overlap `subnet`, newest first. */
export function periodsOver({ tenures }: History, subnet: Cidr): readonly LeasePeriod[] {
  return tenures.filter((one) => cidrsOverlap(one.subnet, subnet)).reverse();
}

/**
 * The lease periods that include `time`. A lease period whose start is unknown includes all
 * times before its end.
 */
export function periodsAt({ tenures }: History, time: number): readonly LeasePeriod[] {
  return tenures.filter(({ from, until }) => (from ?? 0) <= time && (until === null || time < until));
}

function updatedPeriods(
  before: Recorded,
  after: Recorded,
  tenures: readonly LeasePeriod[],
): readonly LeasePeriod[] {
  const then = holders(before.leases, after.leases);
  const now = holders(after.leases, before.leases);
  const isOver = ({ subnet, until }: LeasePeriod): boolean =>
    until === null && then.get(subnet) !== now.get(subnet);
  const begun = [...now].filter(([subnet, holder]) => then.get(subnet) !== holder);
  if (begun.length === 0 && !tenures.some(isOver)) return tenures;
  const ended = tenures.map((one) => (isOver(one) ? { ...one, until: after.time } : one));
  return bounded([...ended, ...begun.map(([subnet, holder]) => beginPeriod(after, subnet, holder))]);
}

/** Enforces LEASE_PERIODS_PER_SUBNET_MAX and then LEASE_PERIODS_MAX by dropping the oldest lease periods that have ended. */
function bounded(tenures: readonly LeasePeriod[]): readonly LeasePeriod[] {
  // Only a subnet with a lease period that has ended can have too many, and most subnets have none.
  const counts = new Map(tenures.filter(({ until }) => until !== null).map(({ subnet }) => [subnet, 0]));
  let excess = tenures.length - LEASE_PERIODS_MAX;
  const kept = tenures.toReversed().filter(({ subnet, until }) => {
    const newer = counts.get(subnet);
    if (newer === undefined) return true;
    counts.set(subnet, newer + 1);
    if (until === null || newer < LEASE_PERIODS_PER_SUBNET_MAX) return true;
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

function beginPeriod(
  { members, time }: Omit<Recorded, 'history'>,
  subnet: Cidr,
  holder: NodeId,
): LeasePeriod {
  return { subnet, nodeId: holder, name: members.get(holder)?.name ?? null, from: time, until: null };
}
