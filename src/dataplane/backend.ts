/** Says which tunnel a network configuration has: vxlan, WireGuard or none. Pure. */
import type { BackendConfig, HostGwBackend, NetworkConfig, VxlanBackend } from '../config/network-config.ts';
import type { Family } from '../lib/net/ip.ts';
import { WIREGUARD_DEVICE } from '../linux/desired-state.ts';
import { vxlanDeviceName } from './vxlan.ts';

/** The tunnel that carries packets of one family; null if the configuration has none. */
export function tunnelOf(
  config: NetworkConfig,
  family: Family,
): { readonly device: string; readonly port: number; readonly outerFamily: Family } | null {
  const { Backend: backend, WireGuard: wireguard } = config;
  if (wireguard !== undefined)
    return {
      device: WIREGUARD_DEVICE,
      port: wireguard.ListenPort,
      outerFamily: wireguard.Mode === 'ipv4' ? 4 : 6,
    };
  if (!hasVxlan(backend)) return null;
  return { device: vxlanDeviceName(backend.VNI, family), port: backend.Port, outerFamily: family };
}

/** The options of the vxlan devices that hosts have; null if the backend has none, or WireGuard takes their place. */
export function vxlanInUse({
  Backend: backend,
  Encryption: encryption,
}: NetworkConfig): HostGwBackend | VxlanBackend | null {
  return encryption === undefined && hasVxlan(backend) ? backend : null;
}

/** Whether a backend uses vxlan devices. Each host then publishes its device's MAC in its lease, as `backendData`. */
export function hasVxlan(backend: BackendConfig): backend is HostGwBackend | VxlanBackend {
  return backend.Type === 'vxlan' || (backend.Type === 'host-gw' && backend.Fallback === 'vxlan');
}
