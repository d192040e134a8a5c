/** The services of the cluster, and which of their replicas get new connections. Pure. */
import { nameOfKey, networkOfKey, projectOfKey } from '../../cluster/state/names.ts';
import { type ServiceAddress, serviceKey } from '../../cluster/state/service-addresses.ts';
import type { CatalogHost, HostedContainer, Service } from './catalog.ts';
import { isSubstitute } from './draining.ts';

interface Findings {
  readonly assigned: ServiceAddress;
  readonly replicas: HostedContainer[];
  /** The projects that own the service's name; an empty string stands for none. */
  readonly projects: Set<string>;
  isShadowed: boolean;
}

export function servicesOf(
  addresses: readonly ServiceAddress[],
  hosts: readonly CatalogHost[],
): readonly Service[] {
  if (addresses.length === 0) return [];
  const found = new Map<string, Findings>();
  for (const assigned of addresses)
    found.set(serviceKey(assigned), { assigned, replicas: [], projects: new Set(), isShadowed: false });
  const find = (network: string | undefined, name: string | undefined): Findings | undefined =>
    network === undefined || name === undefined ? undefined : found.get(serviceKey({ network, name }));
  for (const host of hosts) {
    for (const container of host.containers) {
      find(container.network, container.service)?.replicas.push({ host, container });
      for (const name of container.names) {
        const shadowed = find(container.network, name);
        if (shadowed !== undefined) shadowed.isShadowed = true;
      }
    }
    for (const key of host.ownedNames)
      find(networkOfKey(key), nameOfKey(key))?.projects.add(projectOfKey(key));
  }
  return [...found.values()].map(toService);
}

function toService({ assigned, replicas, projects, isShadowed }: Findings): Service {
  const { network, name, address } = assigned;
  const [first] = projects;
  const project = projects.size === 1 && first ? first : null;
  return { network, name, address, replicas, project, isShadowed };
}

/** What speaks against a replica, from the least to the most serious. */
const DRAWBACKS = ['none', 'host in doubt', 'unhealthy', 'host lost'] as const;

function drawbackOf({ host, container }: HostedContainer): (typeof DRAWBACKS)[number] {
  if (host.liveness === 'lost') return 'host lost';
  if (container.healthy === false) return 'unhealthy';
  return host.liveness === 'up' ? 'none' : 'host in doubt';
}

/** The replicas that get new connections: those with the least serious drawback. */
export function activeReplicas({ replicas }: Service): readonly HostedContainer[] {
  const inService = replicas.some(isSubstitute) ? replicas.filter(({ host }) => !host.isDrained) : replicas;
  for (const drawback of DRAWBACKS) {
    const active = inService.filter((replica) => drawbackOf(replica) === drawback);
    if (active.length > 0) return active;
  }
  return [];
}
