/**
 * The history of the cluster: its earlier configurations, and which host held which subnet from when to when. It is
 * part of the replicated state, so every host tells the same, with or without a quorum, however short the log is. It
 * is recorded by comparing the state before and after a command, so that no way to gain or lose a lease is forgotten.
 * Bounded; the oldest entries go first. Pure.
 */
import { CONFIG_HISTORY_MAX, TENURES_MAX, TENURES_PER_SUBNET_MAX } from '../config/limits.ts';
import type { NetworkConfig } from '../config/network-config.ts';
import { cidr, list, nullable, type Parser, record } from '../config/strict-json.ts';
import { type Cidr, cidrsOverlap } from '../net/cidr.ts';
import { networkConfig, revision } from './command.ts';
import { type ClusterTime, type Lease, type NodeId, subnetsOf } from './lease.ts';
import { clusterTime, nodeId } from './lease-codec.ts';
import { memberName } from './member.ts';

export interface ConfigChange {
  readonly revision: number;
  readonly time: ClusterTime;
  /** The host where the change was asked for; null if that is not known. */
  readonly by: NodeId | null;
  readonly config: NetworkConfig;
}

/** One uninterrupted time for which a host held a subnet. */
export interface Tenure {
  readonly subnet: Cidr;
  readonly nodeId: NodeId;
  /** Name of the host when it got the subnet; null if it was no member. */
  readonly name: string | null;
  /** When the host got the subnet; null if that was before the history begins. */
  readonly from: ClusterTime | null;
  /** When the tenure ended; null while the host holds the subnet. */
  readonly until: ClusterTime | null;
}

export interface History {
  /** The configurations, the oldest first; the last one is in force. */
  readonly configs: readonly ConfigChange[];
  /** The tenures of all subnets, ordered by their beginning. */
  readonly tenures: readonly Tenure[];
}

/** The part of the replicated state that the history records. */
interface Recorded {
  readonly time: ClusterTime;
  readonly config: NetworkConfig;
  readonly configRevision: number;
  readonly leases: ReadonlyMap<Cidr, Lease>;
  readonly members: ReadonlyMap<NodeId, { readonly name: string }>;
  readonly history: History;
}

/** The history of a new cluster. Leases that it begins with were held before. */
export function beginHistory(state: Omit<Recorded, 'history'>, by: NodeId | null): History {
  const { time, config, configRevision } = state;
  const tenures = [...holders(state.leases)].map(([subnet, holder]) => ({
    ...tenure(state, subnet, holder),
    from: null,
  }));
  return { configs: [{ revision: configRevision, time, by, config }], tenures };
}

/** Adds what a command has changed to the history of the state after it. */
export function recordHistory<S extends Recorded>(before: Recorded, after: S, by: NodeId | null): S {
  const { history, time, config, configRevision } = after;
  const change = { revision: configRevision, time, by, config };
  const configs =
    before.configRevision === configRevision
      ? history.configs
      : [...history.configs, change].slice(-CONFIG_HISTORY_MAX);
  const tenures = before.leases === after.leases ? history.tenures : followed(before, after, history.tenures);
  if (configs === history.configs && tenures === history.tenures) return after;
  return { ...after, history: { configs, tenures } };
}

/** The tenures of every subnet that overlaps this one, newest first. */
export function tenuresOver({ tenures }: History, subnet: Cidr): readonly Tenure[] {
  return tenures.filter((one) => cidrsOverlap(one.subnet, subnet)).reverse();
}

/** The tenures at that time. One that began before the history counts for all earlier times. */
export function tenuresAt({ tenures }: History, time: number): readonly Tenure[] {
  return tenures.filter(({ from, until }) => (from ?? 0) <= time && (until === null || time < until));
}

function followed(before: Recorded, after: Recorded, tenures: readonly Tenure[]): readonly Tenure[] {
  const then = holders(before.leases, after.leases);
  const now = holders(after.leases, before.leases);
  const isOver = ({ subnet, until }: Tenure): boolean =>
    until === null && then.get(subnet) !== now.get(subnet);
  const begun = [...now].filter(([subnet, holder]) => then.get(subnet) !== holder);
  if (begun.length === 0 && !tenures.some(isOver)) return tenures;
  const ended = tenures.map((one) => (isOver(one) ? { ...one, until: after.time } : one));
  return bounded([...ended, ...begun.map(([subnet, holder]) => tenure(after, subnet, holder))]);
}

/** Drops the oldest ended tenures, those of subnets with many of them first. */
function bounded(tenures: readonly Tenure[]): readonly Tenure[] {
  const counts = new Map<Cidr, number>();
  let excess = tenures.length - TENURES_MAX;
  const kept = tenures.toReversed().filter(({ subnet, until }) => {
    const count = (counts.get(subnet) ?? 0) + 1;
    counts.set(subnet, count);
    if (until === null || count <= TENURES_PER_SUBNET_MAX) return true;
    excess--;
    return false;
  });
  return kept.reverse().filter(({ until }) => until === null || excess-- <= 0);
}

/** The holders of subnets, except those whose lease is the same in `unchanged`. */
function holders(leases: Recorded['leases'], unchanged?: Recorded['leases']): ReadonlyMap<Cidr, NodeId> {
  const all = new Map<Cidr, NodeId>();
  for (const [key, lease] of leases)
    if (unchanged?.get(key) !== lease) for (const subnet of subnetsOf(lease)) all.set(subnet, lease.nodeId);
  return all;
}

function tenure({ members, time }: Omit<Recorded, 'history'>, subnet: Cidr, holder: NodeId): Tenure {
  return { subnet, nodeId: holder, name: members.get(holder)?.name ?? null, from: time, until: null };
}

const configChange: Parser<ConfigChange> = record((fields) => ({
  revision: fields.get('revision', revision),
  time: fields.get('time', clusterTime),
  by: fields.get('by', nullable(nodeId)),
  config: fields.get('config', networkConfig),
}));

const tenureRecord: Parser<Tenure> = record((fields) => ({
  subnet: fields.get('subnet', cidr),
  nodeId: fields.get('nodeId', nodeId),
  name: fields.get('name', nullable(memberName)),
  from: fields.get('from', nullable(clusterTime)),
  until: fields.get('until', nullable(clusterTime)),
}));

export const history: Parser<History> = record((fields) => ({
  configs: fields.get('configs', list(configChange, CONFIG_HISTORY_MAX)),
  tenures: fields.get('tenures', list(tenureRecord, TENURES_MAX)),
}));
