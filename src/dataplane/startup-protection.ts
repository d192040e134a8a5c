/**
 * Finds out which devices and routes a starting agent may set up before it has written its firewall rules. They would
 * let forbidden traffic through unless the previous agent's nftables tables are still in the kernel:
 *
 * - A new VXLAN device needs the main nftables table. The device for forwarded ports also needs its own table.
 * - The routes of a named network need the main table, and rules that isolate and restrict its bridge.
 */
import type { LeaseSnapshot } from '../cluster/state/leases/lease.ts';
import { bridgeOf, type NamedNetwork } from '../cluster/state/networks/named-network.ts';
import { type NetworkConfig, subnetRange } from '../config/network-config.ts';
import { FAMILIES, type Family } from '../lib/net/ip.ts';
import { TRANSIT_DEVICE } from '../linux/desired-state.ts';
import type { Kernel } from '../linux/kernel.ts';
import type { Firewall, NetworkNeeds } from './firewall/firewall.ts';
import { routedNetworks } from './networks/placement.ts';
import { transitLayout } from './transit/layout.ts';
import { vxlanTunnel } from './tunnels/vxlan.ts';

export interface StartupProtection {
  /** The address families whose VXLAN devices must not be created until the main nftables table exists. */
  readonly unfiltered: readonly Family[];
  /** The named networks that keep their routes. */
  readonly networks: readonly NamedNetwork[];
}

/** Finds the devices and named networks that the previous agent's rules still protect. Rejects with a KernelError. */
export async function findStartupProtection(
  leases: LeaseSnapshot<NetworkConfig>,
  kernel: Pick<Kernel, 'read'>,
  firewall: Pick<Firewall, 'inherit'>,
): Promise<StartupProtection> {
  const { links, routes } = await kernel.read();
  const exists = (device: string): boolean => links.some(({ name }) => name === device);
  // Only a family without an existing device has to wait for the main table. An existing device, such as flannel's,
  // already carries traffic, so it is removed only if the kernel refuses that table.
  const waiting = FAMILIES.filter((family) => {
    const devices = devicesOf(leases, family);
    return devices.length > 0 && !devices.some(exists);
  });
  const routed = routedNetworks(leases.networks?.list ?? [], routes);
  const { unfiltered, bridges } = await firewall.inherit(waiting, routed.map(needsOf));
  return { unfiltered, networks: routed.filter((network) => bridges.includes(bridgeOf(network))) };
}

/** The VXLAN devices of an address family, which accept any sender. */
function devicesOf(leases: LeaseSnapshot<NetworkConfig>, family: Family): readonly string[] {
  const tunnel = subnetRange(leases.config, family) && vxlanTunnel(leases.config);
  const hasTransit = family === 4 && transitLayout(leases) !== null;
  return [...(tunnel ? [tunnel.device(family)] : []), ...(hasTransit ? [TRANSIT_DEVICE] : [])];
}

function needsOf(network: NamedNetwork): NetworkNeeds {
  const { policy, egress } = network;
  return {
    bridge: bridgeOf(network),
    ...(policy === 'enforce' && { policy }),
    ...(egress === 'internet' && { egress }),
  };
}
