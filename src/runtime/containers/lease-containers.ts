/** Counts this host's containers in the cluster's networks by the ports of their bridges. Needs no engine or agent. */
import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { BRIDGE_PREFIX } from '../../cluster/state/networks/named-network.ts';
import { type Cidr, cidrCovers, parseCidr } from '../../lib/net/cidr.ts';
import type { System } from '../../linux/system.ts';

export type BridgeReader = Pick<System, 'root' | 'networkInterfaces'>;

interface LeaseContainers {
  readonly bridge: string;
  /** The subnet of the bridge. */
  readonly subnet: Cidr;
  readonly count: number;
}

/**
 * Counts the containers or pods on the first non-empty bridge whose subnet lies within `networks`, even if that
 * subnet is from an earlier lease. Null if there is no such bridge.
 */
export async function leaseContainers(
  system: BridgeReader,
  networks: readonly Cidr[],
  bridges: readonly string[] = Object.keys(system.networkInterfaces()),
): Promise<LeaseContainers | null> {
  const interfaces = system.networkInterfaces(); // omits interfaces without a carrier, such as empty bridges
  for (const bridge of bridges) {
    const subnets = (interfaces[bridge] ?? []).map(({ cidr }) => parseCidr(cidr ?? ''));
    const subnet = subnets.find((one) => one !== undefined && networks.some((all) => cidrCovers(all, one)));
    if (subnet === undefined) continue;
    const count = await countPorts(system, bridge);
    if (count > 0) return { bridge, subnet, count };
  }
  return null;
}

/** Counts the containers on each non-empty bridge of a named network. `subnet` is the network's whole range. */
export async function namedNetworkContainers(system: BridgeReader): Promise<readonly LeaseContainers[]> {
  const found: LeaseContainers[] = [];
  for (const [bridge, addresses = []] of Object.entries(system.networkInterfaces())) {
    const subnet = parseCidr(addresses.find(({ family }) => family === 'IPv4')?.cidr ?? '');
    if (!bridge.startsWith(BRIDGE_PREFIX) || subnet === undefined) continue;
    const count = await countPorts(system, bridge);
    if (count > 0) found.push({ bridge, subnet, count });
  }
  return found;
}

async function countPorts({ root }: BridgeReader, bridge: string): Promise<number> {
  const ports = await readdir(join(root, `/sys/class/net/${bridge}/brif`)).catch(() => []); // the bridge has just gone
  return ports.length;
}

/** The count as the beginning of a sentence, such as `3 containers use the subnet of this host on docker0`. */
export function leaseContainersText({ bridge, count }: LeaseContainers): string {
  return `${count === 1 ? '1 container uses' : `${count} containers use`} the subnet of this host on ${bridge}`;
}
