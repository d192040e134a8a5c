/**
 * Derives from the peers' endpoints their relays, which lower a path's MTU, and their verified local addresses, which
 * serve as next hops. Pure.
 */
import type { Lease } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Reach } from '../paths/path-setup.ts';
import type { PeerEndpoint } from './endpoint-table.ts';

export function reachOf(peers: readonly PeerEndpoint[], before: Reach, hasDirectPaths: boolean): Reach {
  const relays = new Map<NodeId, Lease>();
  const localAddresses = new Map<Cidr, Ip>();
  for (const { lease, relay, isDead, provedAddress } of peers) {
    // Keep the previous relay while a tunnel is dead, so that routes and firewall rules do not change with each
    // endpoint that is tried.
    const used = isDead ? before.relays.get(lease.nodeId) : relay;
    if (used) relays.set(lease.nodeId, used);
    if (hasDirectPaths && provedAddress !== null && lease.subnet !== null)
      localAddresses.set(lease.subnet, provedAddress);
  }
  return { relays, localAddresses };
}
