/** The names of this host's containers in the container network, from what its engine says of them. Pure. */
import { NAMES_PER_CONTAINER_MAX } from '../config/limits.ts';
import type { RunningContainer } from '../docker/engine-watcher.ts';
import { type Cidr, cidrContains } from '../net/cidr.ts';
import { compareIp } from '../net/ip.ts';
import type { NamedContainer } from '../state/names.ts';
import { toLabel } from './names.ts';

export interface ContainerNames {
  /** The named containers, in the order of their addresses. */
  readonly named: readonly NamedContainer[];
  /** Names of containers that are no labels of DNS, sorted. */
  readonly unusable: readonly string[];
}

/** Names the containers in `subnets`, the subnets of this host. A container elsewhere cannot be reached. */
export function containerNames(
  containers: readonly RunningContainer[],
  subnets: readonly Cidr[],
): ContainerNames {
  const unusable = new Set<string>();
  const named = containers.flatMap(({ name, service, aliases, endpoints }) => {
    const addresses = endpoints
      .flatMap((endpoint) => endpoint.addresses)
      .filter((ip) => subnets.some((subnet) => cidrContains(subnet, ip)))
      .sort(compareIp);
    if (addresses.length === 0) return [];
    const written = [name, ...(service === null ? [] : [service]), ...aliases];
    for (const one of written) if (toLabel(one) === null) unusable.add(one);
    const names = [...new Set(written.flatMap((one) => toLabel(one) ?? []))].slice(
      0,
      NAMES_PER_CONTAINER_MAX,
    );
    return names.length === 0 ? [] : [{ names, addresses }];
  });
  return { named: named.sort(byAddress), unusable: [...unusable].sort() };
}

function byAddress({ addresses: [a] }: NamedContainer, { addresses: [b] }: NamedContainer): number {
  return a === undefined || b === undefined ? 0 : compareIp(a, b);
}
