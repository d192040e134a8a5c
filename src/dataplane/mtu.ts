/** The MTU of containers. Pure. */
import type { LeaseSnapshot } from '../cluster/state/leases/lease.ts';
import { type NetworkConfig, networkFamilies } from '../config/network-config.ts';
import { vxlanMtu } from './tunnels/vxlan.ts';

type MtuInput = Pick<LeaseSnapshot<NetworkConfig>, 'config' | 'keepsFlannelMtu'>;

/** What flanneld subtracts for WireGuard. It leaves room for an outer IPv6 header in both families. */
const FLANNEL_WIREGUARD_OVERHEAD_BYTES = 80;

/**
 * The MTU of containers in both families, FLANNEL_MTU in subnet.env. With host-gw it is the MTU of the link, and the
 * route to a peer carries the path's MTU if that is smaller. Unless `keepsFlannelMtu` is set, turning encryption on
 * or off does not change the value, so no container has to be recreated.
 */
export function containerMtu({ config, keepsFlannelMtu }: MtuInput, linkMtu: number): number {
  if (keepsFlannelMtu) return flannelMtu(config, linkMtu);
  const { Backend: backend } = config;
  if (backend.Type !== 'vxlan') return linkMtu;
  return Math.min(...networkFamilies(config).map((family) => vxlanMtu(backend, family, linkMtu)));
}

/**
 * The MTU that flanneld writes. New pods must get the same MTU as existing ones, because a bridge drops large
 * packets between pods with different MTUs.
 */
function flannelMtu({ Backend: backend, WireGuard: wireguard }: NetworkConfig, linkMtu: number): number {
  if (backend.Type === 'vxlan') return vxlanMtu(backend, 4, linkMtu);
  if (wireguard !== undefined) return (wireguard.MTU || linkMtu) - FLANNEL_WIREGUARD_OVERHEAD_BYTES;
  return linkMtu;
}
