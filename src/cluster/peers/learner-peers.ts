/** Where one learner reaches another. Pure. */
import type { Endpoint, ReplicaId } from '../../../raft/index.ts';
import { cidrBase } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { leaseKey } from '../state/leases/lease.ts';
import { type ClusterState, memberByReplica, ownLease } from '../state/state.ts';
import { endpointsFrom } from './member-endpoints.ts';

/** The base address of a member's subnet, which is reachable wherever its containers are. */
export function tunnelAddress(state: ClusterState | null, replica: ReplicaId): Ip | null {
  const member = memberByReplica(state, replica);
  const lease = state && member && ownLease(state, member.nodeId);
  return lease ? cidrBase(leaseKey(lease)) : null;
}

/** The endpoints at which `self` may reach another learner, the most promising first. */
export function learnerEndpoints(
  state: ClusterState | null,
  self: ReplicaId,
  learner: ReplicaId,
): readonly Endpoint[] {
  const member = memberByReplica(state, learner);
  if (member === undefined) return [];
  const recorded = endpointsFrom(memberByReplica(state, self), member);
  const host = tunnelAddress(state, learner);
  if (host === null) return recorded;
  const tunnel = { host, port: member.port };
  return member.behindNat ? [tunnel, ...recorded] : [...recorded, tunnel];
}
