/** The MTU of containers, and the MTU that each kind of path can have at most. Pure. */
import { type NetworkConfig, networkFamilies } from '../config/network-config.ts';
import type { Family } from '../lib/net/ip.ts';
import { hasVxlan } from './backend.ts';
import type { LinkMtus } from './paths/path-setup.ts';
import { outerMtu, VXLAN_OVERHEAD_BYTES } from './vxlan.ts';
import { wireguardMtu } from './wireguard.ts';

/**
 * The MTU of containers in both families, FLANNEL_MTU in subnet.env. With host-gw it is the MTU of the link, and the
 * route to a peer carries the path's MTU if that is smaller. Encryption does not change the value, so no container has
 * to be recreated.
 */
export function containerMtu(config: NetworkConfig, linkMtu: number): number {
  const { Backend: backend } = config;
  if (backend.Type !== 'vxlan') return linkMtu;
  const overheads = networkFamilies(config).map((family) => VXLAN_OVERHEAD_BYTES[family]);
  return outerMtu(backend, linkMtu) - Math.max(...overheads);
}

/** The longest packet that the links of both ends let through, for each kind of path. */
export function linkMtus(config: NetworkConfig, ownMtu: number, peerMtu: number, family: Family): LinkMtus {
  const { Backend: backend, WireGuard: wireguard } = config;
  const outer = hasVxlan(backend) ? outerMtu(backend, ownMtu) : ownMtu;
  return {
    direct: Math.min(ownMtu, peerMtu),
    tunnel: wireguard
      ? wireguardMtu(wireguard, ownMtu, peerMtu)
      : Math.min(outer, peerMtu) - VXLAN_OVERHEAD_BYTES[family],
  };
}
