/** Finds the tunnel that a network configuration asks for. Pure. */
import type { TunnelKind } from '../../api/path-kinds.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import type { Tunnel } from './tunnel.ts';
import { vxlanTunnel } from './vxlan.ts';
import { wireguardTunnel } from './wireguard.ts';

/** For each protocol, a function that returns its tunnel if the configuration asks for it. At most one does. */
const TUNNELS: Readonly<Record<TunnelKind, (config: NetworkConfig) => Tunnel | null>> = {
  vxlan: vxlanTunnel,
  wireguard: wireguardTunnel,
};

/** The tunnel of a network; null if its configuration has none. */
export function tunnelOf(config: NetworkConfig): Tunnel | null {
  return Object.values(TUNNELS).flatMap((create) => create(config) ?? [])[0] ?? null;
}
