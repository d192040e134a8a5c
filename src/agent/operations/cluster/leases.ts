/**
 * `lease ls`, `lease reserve` and `lease rm`. `reserve` and `release` first fetch the newest state of the cluster;
 * listings use this host's local state and need no quorum.
 */

import type { LeaseEntry, LeasePeriodEntry, ReleasedLease, ReservedLease } from '../../../api/answers.ts';
import type { Changed } from '../../../api/changed.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import { periodsAt, periodsOver } from '../../../cluster/state/history.ts';
import { awaitedAddress } from '../../../cluster/state/leases/flannel-host.ts';
import { type Lease, leaseKey, subnetOf, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { shownAddress } from '../../../cluster/state/members/address-claims.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { type ClusterState, ownLease } from '../../../cluster/state/state.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../../lib/errors.ts';
import { type Cidr, cidrFamily } from '../../../lib/net/cidr.ts';
import { nodeRef } from '../../cluster/local-state.ts';
import { change, newestState, type Operation, wallClock } from '../operation.ts';
import { unlessInEffect } from './lost-response.ts';
import { findMember } from './members.ts';

/** All leases, and the reserved subnets that their hosts do not hold. */
export function listLeases(replica: Replica, state: ClusterState): readonly LeaseEntry[] {
  const held = [...state.leases.values()].map((lease) => ({
    subnet: lease.subnet,
    ipv6Subnet: lease.ipv6Subnet,
    nodeId: lease.nodeId,
    nodeName: nodeRef(replica, lease.nodeId).name,
    publicIp: shownAddress(lease.attributes.publicIp),
    publicIpv6: shownAddress(lease.attributes.publicIpv6),
    backendType: lease.attributes.backendType,
    backendData: lease.attributes.backendData,
    backendV6Data: lease.attributes.backendV6Data ?? null,
    ...shownState(replica, state, lease),
  }));
  const reserved = [...state.reservations].filter(
    ([subnet]) => !held.some((lease) => lease.subnet === subnet || lease.ipv6Subnet === subnet),
  );
  return [...held, ...reserved.map(([subnet, nodeId]) => reservedEntry(replica, state, subnet, nodeId))];
}

/** The state of a lease as users see it. A lease that was imported from flannel is `reserved` until its host joins. */
function shownState(
  replica: Replica,
  { reservations }: ClusterState,
  lease: Lease,
): Pick<LeaseEntry, 'expiresAt' | 'reserved' | 'state'> {
  if (awaitedAddress(lease) !== null) return { expiresAt: null, reserved: true, state: 'reserved' };
  return {
    expiresAt: wallClock(lease.expiresAt, replica.clusterTime),
    reserved: subnetsOf(lease).some((subnet) => reservations.get(subnet) === lease.nodeId),
    state: lease.state,
  };
}

/** The entry for a reserved subnet whose host holds another subnet, or none. */
function reservedEntry(replica: Replica, state: ClusterState, subnet: Cidr, nodeId: NodeId): LeaseEntry {
  return {
    subnet: cidrFamily(subnet) === 4 ? subnet : null,
    ipv6Subnet: cidrFamily(subnet) === 6 ? subnet : null,
    nodeId,
    nodeName: nodeRef(replica, nodeId).name,
    publicIp: null,
    publicIpv6: null,
    backendType: state.config.Backend.Type,
    backendData: null,
    backendV6Data: null,
    expiresAt: null,
    reserved: true,
    state: 'reserved',
  };
}

/** Reserves a subnet for the next time that the host needs a lease. The host keeps its current lease. */
export async function reserveLease(
  operation: Operation,
  subnet: Cidr,
  node: string,
): Promise<Changed<ReservedLease>> {
  const { state, member } = await findMember(operation, node);
  const { nodeId, name } = member;
  const isReserved = ({ reservations }: ClusterState): boolean => reservations.get(subnet) === nodeId;
  const changed = !isReserved(state);
  if (changed) {
    const reserving = change(operation, { kind: 'reserve', subnet, nodeId }, 'reserved');
    await unlessInEffect(operation, reserving, isReserved);
  }
  const own = ownLease(state, nodeId);
  const holds = own === undefined ? null : subnetOf(own, cidrFamily(subnet));
  return { subnet, node: { id: nodeId, name }, holds, changed };
}

/**
 * Frees a subnet. If the subnet has an active lease, only its reservation is ended, unless `yes` is true: then the
 * lease is released as well.
 */
export async function releaseLease(operation: Operation, subnet: Cidr, yes: boolean): Promise<ReleasedLease> {
  const state = await newestState(operation);
  const reservedFor = state.reservations.get(subnet) ?? null;
  const lease = state.leases.values().find((one) => subnetsOf(one).includes(subnet));
  const owner = lease?.nodeId ?? reservedFor;
  if (owner === null) throw new TsflannelError(nothingThere(subnet));
  const node = nodeRef(operation.replica, owner);
  const isTaken = lease !== undefined && (yes || lease.state !== 'active');
  if (!isTaken && reservedFor === null) throw new TsflannelError(inUse(subnet, node.name));
  if (reservedFor !== null) await change(operation, { kind: 'unreserve', subnet }, 'unreserved');
  if (isTaken)
    await change(operation, { kind: 'release', nodeId: lease.nodeId, subnet: leaseKey(lease) }, 'released');
  return {
    subnet,
    node,
    reservation: reservedFor !== null,
    lease: isTaken ? lease.state : null,
    keptBy: lease !== undefined && !isTaken ? node : null,
  };
}

/**
 * Lists which hosts held which subnets, the newest first. A null `subnet` means all subnets, and a null `atMs` any
 * time.
 */
export function leaseHistory(
  replica: Replica,
  state: ClusterState,
  subnet: Cidr | null,
  atMs: number | null,
): readonly LeasePeriodEntry[] {
  const { history } = state;
  const over = subnet === null ? history.tenures.toReversed() : periodsOver(history, subnet);
  // The history is recorded in cluster time, so the user's time is converted by the wall clock of this host.
  const time = atMs === null ? null : replica.clusterTime - (Date.now() - atMs);
  if (time !== null && time > replica.clusterTime) throw new TsflannelError(inTheFuture());
  const shown = time === null ? over : periodsAt({ ...history, tenures: over }, time);
  return shown.map(({ subnet: held, nodeId, name, from, until }) => ({
    subnet: held,
    nodeId,
    nodeName: name ?? nodeRef(replica, nodeId).name,
    from: from === null ? null : wallClock(from, replica.clusterTime),
    until: until === null ? null : wallClock(until, replica.clusterTime),
  }));
}

function nothingThere(subnet: Cidr): UserError {
  return userError(
    'no-such-lease',
    EXIT.failed,
    `Subnet ${subnet} is neither leased nor reserved.`,
    'List leases and reservations with "tsflannel lease ls".',
  );
}

function inUse(subnet: Cidr, name: string): UserError {
  return userError(
    'lease-in-use',
    EXIT.unsafe,
    `${name} is using ${subnet}; releasing it would disconnect its containers from other hosts.`,
    `Run "tsflannel leave" on ${name} instead, or "tsflannel member rm ${name} --yes" ` +
      'if the host is lost. Add --yes to move it to another subnet.',
  );
}

function inTheFuture(): UserError {
  return userError(
    'in-the-future',
    EXIT.usage,
    'The time given with --at is in the future.',
    'Use a past time such as 2026-11-24T10:00:00Z, or an age such as 2h.',
  );
}
