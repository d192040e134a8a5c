/** Extracts from the replicated state everything that the data plane of one host needs. Pure. */
import type { NetworkConfig } from '../config/network-config.ts';
import { compareIp, type Ip } from '../net/ip.ts';
import { type Lease, type LeaseSnapshot, leaseKey, type NodeId, subnetsOf } from './lease.ts';
import { type ClusterState, drainingLeases, ownLease } from './state.ts';

/**
 * The lease snapshot for one host. Peers are the leases of all other hosts, absent and draining ones too: they are still
 * routed.
 */
export function view(state: ClusterState, nodeId: NodeId): LeaseSnapshot<NetworkConfig> {
  const peers = [...state.leases.values()]
    .filter((lease) => lease.nodeId !== nodeId)
    .flatMap((lease) => routedPart(lease, state.config));
  const draining = drainingLeases(state, nodeId).flatMap((lease) => routedPart(lease, state.config));
  return {
    index: state.index,
    config: state.config,
    own: ownLease(state, nodeId) ?? null,
    ...(draining.length > 0 && { draining }),
    peers: peers.sort((a, b) => (leaseKey(a) < leaseKey(b) ? -1 : 1)),
    memberIps: memberIps(state),
  };
}

/** Takes the subnet of a family that was switched off out of a draining lease: no host routes that family any more. */
function routedPart(lease: Lease, { EnableIPv4, EnableIPv6 }: NetworkConfig): readonly Lease[] {
  if (lease.state !== 'draining') return [lease];
  const part = {
    ...lease,
    subnet: EnableIPv4 ? lease.subnet : null,
    ipv6Subnet: EnableIPv6 ? lease.ipv6Subnet : null,
  };
  return subnetsOf(part).length === 0 ? [] : [part];
}

/**
 * The addresses from which holders of leases speak to members, and those that they want vxlan sent to, which differ behind
 * NAT. A host without a lease is left out: it has no containers, and the others get it in one change with its lease.
 */
function memberIps({ members, leases }: ClusterState): readonly Ip[] {
  const ips = new Set<Ip>();
  for (const lease of leases.values()) {
    const member = members.get(lease.nodeId);
    if (member !== undefined) ips.add(member.address);
    addLease(ips, lease);
  }
  return [...ips].sort(compareIp);
}

function addLease(ips: Set<Ip>, { attributes }: Lease): void {
  for (const ip of [attributes.publicIp, attributes.publicIpv6]) if (ip !== null) ips.add(ip);
}
