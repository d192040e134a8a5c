/** The summaries of members and leases that `recover` and the `snapshot` commands print. Pure. */
import type { ReplicaId } from '../../../raft/index.ts';
import type { Lease } from './leases/lease.ts';
import { shownAddress } from './members/address-claims.ts';
import type { ClusterState } from './state.ts';

export interface MemberOverview {
  readonly id: string;
  readonly name: string;
  /** The IPv4 or IPv6 address from which the host connects to other members; null if another host has it now. */
  readonly publicIp: string | null;
  readonly role: 'voter' | 'learner';
}

export interface LeaseOverview {
  readonly subnet: string | null;
  readonly ipv6Subnet: string | null;
  readonly nodeId: string;
  /** The name of the lease's host, or the first digits of its node id if the host is not a member. */
  readonly nodeName: string;
  readonly publicIp: string | null;
  readonly publicIpv6: string | null;
  readonly state: Lease['state'];
}

export function memberOverview(
  { members }: ClusterState,
  voters: readonly ReplicaId[],
): readonly MemberOverview[] {
  return [...members.values()].map(({ nodeId, name, address, replicaId }) => ({
    id: nodeId,
    name,
    publicIp: shownAddress(address),
    role: voters.includes(replicaId) ? 'voter' : 'learner',
  }));
}

export function leaseOverview({ leases, members }: ClusterState): readonly LeaseOverview[] {
  return [...leases.values()].map(({ subnet, ipv6Subnet, nodeId, attributes, state }) => ({
    subnet,
    ipv6Subnet,
    nodeId,
    nodeName: members.get(nodeId)?.name ?? nodeId.slice(0, 8),
    publicIp: shownAddress(attributes.publicIp),
    publicIpv6: shownAddress(attributes.publicIpv6),
    state,
  }));
}
