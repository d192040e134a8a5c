/**
 * `lease reserve`, `lease release` and `leases --history`. The two changes are decided on the newest state of the cluster;
 * the history is read from the state of this host, without a quorum.
 */
import type { Replica } from '../cluster/replica.ts';
import type { ReleasedLease, ReservedLease, TenureEntry } from '../control/answers.ts';
import type { Call } from '../control/protocol.ts';
import { EXIT, type Refusal, refuse, TsflannelError } from '../errors.ts';
import { type Cidr, cidrFamily } from '../net/cidr.ts';
import { tenuresAt, tenuresOver } from '../state/history.ts';
import { leaseKey, subnetOf, subnetsOf } from '../state/lease.ts';
import { memberToChange } from '../state/member-match.ts';
import { type ClusterState, ownLease } from '../state/state.ts';
import { change, newestState } from './cluster-change.ts';
import { nodeRef, wallClock } from './gather-facts.ts';

/** Reserves a subnet for the next time that the host needs a lease. The host keeps the one that it has. */
export async function reserveLease(
  replica: Replica,
  subnet: Cidr,
  node: string,
  call: Call,
): Promise<ReservedLease> {
  const state = await newestState(replica, call);
  const found = memberToChange(state, node);
  if (!found.ok) throw new TsflannelError(found.refusal);
  const { nodeId, name } = found.member;
  await change(replica, { kind: 'reserve', subnet, nodeId }, 'reserved', call);
  const own = ownLease(state, nodeId);
  const holds = own === undefined ? null : subnetOf(own, cidrFamily(subnet));
  return { subnet, node: { id: nodeId, name }, holds };
}

/** Frees a subnet. If a host uses it, only its reservation ends, unless `yes` takes the lease as well. */
export async function releaseLease(
  replica: Replica,
  subnet: Cidr,
  yes: boolean,
  call: Call,
): Promise<ReleasedLease> {
  const state = await newestState(replica, call);
  const reservedFor = state.reservations.get(subnet) ?? null;
  const lease = [...state.leases.values()].find((one) => subnetsOf(one).includes(subnet));
  const owner = lease?.nodeId ?? reservedFor;
  if (owner === null) throw new TsflannelError(nothingThere(subnet));
  const node = nodeRef(replica, owner);
  const isTaken = lease !== undefined && (yes || lease.state !== 'active');
  if (!isTaken && reservedFor === null) throw new TsflannelError(inUse(subnet, node.name));
  if (reservedFor !== null) await change(replica, { kind: 'unreserve', subnet }, 'unreserved', call);
  if (isTaken)
    await change(
      replica,
      { kind: 'release', nodeId: lease.nodeId, subnet: leaseKey(lease) },
      'released',
      call,
    );
  return {
    subnet,
    node,
    reservation: reservedFor !== null,
    lease: isTaken ? lease.state : null,
    keptBy: lease !== undefined && !isTaken ? node : null,
  };
}

/** Which hosts held which subnets, the newest first. A null `subnet` means all, and a null `atMs` means at any time. */
export function leaseHistory(
  replica: Replica,
  state: ClusterState,
  subnet: Cidr | null,
  atMs: number | null,
): readonly TenureEntry[] {
  const { history } = state;
  const over = subnet === null ? history.tenures.toReversed() : tenuresOver(history, subnet);
  // The log has cluster time only. The wall clock of this host converts the time that the user gave.
  const time = atMs === null ? null : replica.clusterTime - (Date.now() - atMs);
  if (time !== null && time > replica.clusterTime) throw new TsflannelError(inTheFuture());
  const shown = time === null ? over : tenuresAt({ ...history, tenures: over }, time);
  return shown.map(({ subnet: held, nodeId, name, from, until }) => ({
    subnet: held,
    nodeId,
    nodeName: name ?? nodeRef(replica, nodeId).name,
    from: from === null ? null : wallClock(from, replica.clusterTime),
    until: until === null ? null : wallClock(until, replica.clusterTime),
  }));
}

function nothingThere(subnet: Cidr): Refusal {
  return refuse(
    'no-such-lease',
    EXIT.failed,
    `Nobody holds ${subnet}, and it is reserved for nobody.`,
    '"tsflannel leases" shows what is held and reserved.',
  );
}

function inUse(subnet: Cidr, name: string): Refusal {
  return refuse(
    'lease-in-use',
    EXIT.unsafe,
    `${name} uses ${subnet} and would lose it: its containers would be cut off from those of other hosts.`,
    `Run "tsflannel leave" on ${name} instead, or "tsflannel member remove ${name} --yes" if it is lost. With --yes here it takes another subnet.`,
  );
}

function inTheFuture(): Refusal {
  return refuse(
    'in-the-future',
    EXIT.usage,
    'The time of --at has not come yet.',
    'Give a moment of the past, such as 2026-11-24T10:00:00Z, or how long ago, such as 2h.',
  );
}
