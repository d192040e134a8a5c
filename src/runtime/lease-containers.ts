/** Counts this host's containers in the container network by the ports of Docker's bridges. Needs no engine or agent. */
import { readdir } from 'node:fs/promises';
import { networkInterfaces } from 'node:os';
import { type Cidr, cidrCovers, parseCidr } from '../lib/net/cidr.ts';
import { LEASE_BRIDGES } from './names.ts';

interface LeaseContainers {
  readonly bridge: string;
  /** The subnet of the bridge. */
  readonly subnet: Cidr;
  readonly count: number;
}

/** Counts the containers on a bridge in the cluster's `networks`, even on an earlier lease; null if there are none. */
export async function leaseContainers(
  networks: readonly Cidr[],
  bridges: readonly string[] = LEASE_BRIDGES,
): Promise<LeaseContainers | null> {
  const interfaces = networkInterfaces(); // omits interfaces without a carrier, such as empty bridges
  for (const bridge of bridges) {
    const subnets = (interfaces[bridge] ?? []).map(({ cidr }) => parseCidr(cidr ?? ''));
    const subnet = subnets.find((one) => one !== undefined && networks.some((all) => cidrCovers(all, one)));
    if (subnet === undefined) continue;
    const ports = await readdir(`/sys/class/net/${bridge}/brif`).catch(() => []); // the bridge has just gone
    if (ports.length > 0) return { bridge, subnet, count: ports.length };
  }
  return null;
}

/** The count as the beginning of a sentence, such as `3 containers use the subnet of this host on docker0`. */
export function leaseContainersText({ bridge, count }: LeaseContainers): string {
  return `${count === 1 ? '1 container uses' : `${count} containers use`} the subnet of this host on ${bridge}`;
}
