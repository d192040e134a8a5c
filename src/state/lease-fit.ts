/** Whether a lease fits the network configuration, and which leases have to move when that changes. Pure. */
import { type NetworkConfig, subnetRange } from '../config/network-config.ts';
import { rangeHolds } from '../config/subnet-range.ts';
import type { Cidr } from '../net/cidr.ts';
import { FAMILIES } from '../net/ip.ts';
import { type Lease, type NodeId, subnetOf } from './lease.ts';

/** True where each family of the network could have handed out the lease's subnet of it. */
export function leaseFits(config: NetworkConfig, lease: Pick<Lease, 'subnet' | 'ipv6Subnet'>): boolean {
  return FAMILIES.every((family) => {
    const range = subnetRange(config, family);
    const subnet = subnetOf(lease, family);
    if (range === null || subnet === null) return range === null && subnet === null;
    return rangeHolds(range, subnet);
  });
}

/** The leases of members that a configuration would move. Draining leases have moved already. */
export function movedBy(
  config: NetworkConfig,
  state: { readonly leases: ReadonlyMap<Cidr, Lease>; readonly members: ReadonlyMap<NodeId, unknown> },
): readonly Lease[] {
  return [...state.leases.values()].filter(
    (lease) => lease.state !== 'draining' && state.members.has(lease.nodeId) && !leaseFits(config, lease),
  );
}
