/** The MTU of containers. Pure. */
import { type NetworkConfig, networkFamilies } from '../config/network-config.ts';
import { vxlanMtu } from './tunnels/vxlan.ts';

/**
 * The MTU of containers in both families, FLANNEL_MTU in subnet.env. With host-gw it is the MTU of the link, and the
 * route to a peer carries the path's MTU if that is smaller. Encryption does not change the value, so no container has
 * to be recreated.
 */
export function containerMtu(config: NetworkConfig, linkMtu: number): number {
  const { Backend: backend } = config;
  if (backend.Type !== 'vxlan') return linkMtu;
  return Math.min(...networkFamilies(config).map((family) => vxlanMtu(backend, family, linkMtu)));
}
