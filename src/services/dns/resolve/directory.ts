/** An index of the catalog by DNS name, address and network. Immutable, and without I/O. */

import {
  type NamedContainer,
  nameOfKey,
  type OwnedNameKey,
  ownedNameKey,
  projectOfKey,
} from '../../../cluster/state/containers/names.ts';
import type { NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { cached, NONE } from '../../../lib/collections/immutable.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { CatalogHost, HostedContainer, Service } from '../../catalog/catalog.ts';
import { namesOn } from '../../catalog/hosts.ts';
import { projectOfContainer } from '../../catalog/local/compose.ts';
import { type ContainerTarget, fullName, networkIdOf, projectOf, type Target } from './target.ts';

export class Directory {
  /** All hosts, this one first. */
  readonly hosts: readonly CatalogHost[];
  readonly networks: readonly Pick<NamedNetwork, 'id' | 'name' | 'policy' | 'allowFrom'>[];
  /** The services, except those whose name is taken by a container that is not one of their replicas. */
  readonly services: readonly Service[];
  readonly #parts = new Map<string | undefined, Directory>();
  /** The results of `holdersOf`. Only names that exist are cached, so queries cannot fill the map. */
  readonly #holders = new Map<string, readonly Target[]>();
  #onlyHosts: Directory | null = null;

  constructor(
    hosts: readonly CatalogHost[],
    networks: Directory['networks'] = [],
    services: readonly Service[] = [],
  ) {
    this.hosts = hosts.toSorted((a, b) => Number(b.isOwn) - Number(a.isOwn));
    this.networks = networks;
    this.services = services.filter(({ isShadowed }) => !isShadowed);
  }

  /** This directory without the named networks: only the network that every cluster has, the "shared" one. */
  get shared(): Directory {
    return this.on(undefined);
  }

  get onlyHosts(): Directory {
    this.#onlyHosts ??= new Directory(
      this.hosts.map((host) => ({ ...host, containers: NONE, ownedNames: NONE })),
    );
    return this.#onlyHosts;
  }

  get nothing(): Directory {
    return new Directory([]);
  }

  /** Everything that has a name. */
  get targets(): readonly Target[] {
    const named = this.hosts.filter(({ names }) => names.length > 0);
    return [
      ...this.hosts.flatMap((host) => containerTargets(host, host.containers)),
      ...this.services.map(serviceTarget),
      ...named.map((host): Target => ({ kind: 'host', host })),
    ];
  }

  /** This directory reduced to the network with this id; undefined selects the shared network. */
  on(network: string | undefined): Directory {
    const known = this.#parts.get(network);
    if (known !== undefined) return known;
    const hosts = this.hosts.map((host) => partOn(host, network));
    const services = this.services.filter((service) => service.network === network);
    const part = new Directory(hosts, [], services);
    this.#parts.set(network, part);
    return part;
  }

  /** The name of a target's named network; null on the shared network. */
  networkOf(target: Target): string | null {
    const id = networkIdOf(target);
    return id === undefined ? null : (this.networks.find((network) => network.id === id)?.name ?? id);
  }

  /** The containers and services with this name. A service is left out if a running replica has the name too. */
  holdersOf(name: string): readonly Target[] {
    const known = this.#holders.get(name);
    if (known !== undefined) return known;
    const hasName = ({ container }: HostedContainer): boolean => container.names.includes(name);
    const services = this.servicesNamed(name).filter(({ replicas }) => !replicas.some(hasName));
    const holders = [...this.containersNamed(name), ...services.map(serviceTarget)];
    if (holders.length > 0) this.#holders.set(name, holders);
    return holders;
  }

  containersNamed(name: string, hosts: readonly CatalogHost[] = this.hosts): readonly ContainerTarget[] {
    const targets: ContainerTarget[] = [];
    for (const host of hosts)
      for (const container of containerIndex(host.containers).byName.get(name) ?? NONE)
        targets.push({ kind: 'container', host, container });
    return targets;
  }

  servicesNamed(name: string): readonly Service[] {
    return servicesByName(this.services).get(name) ?? NONE;
  }

  hostsNamed(name: string): readonly CatalogHost[] {
    return this.hosts.filter(({ names }) => names.includes(name));
  }

  /**
   * Whether a DNS name belongs to a Compose project: one of the project's containers has the name, or a host lists it
   * in `ownedNames`, where it stays while no container has it.
   */
  projectHas(project: string, name: string): boolean {
    const key = ownedNameKey(project, name);
    return (
      this.hosts.some(({ ownedNames }) => ownedNameIndex(ownedNames).has(key)) ||
      this.holdersOf(name).some((target) => projectOf(target) === project)
    );
  }

  targetAt(ip: Ip): Target | null {
    for (const host of this.hosts) {
      const container = containerIndex(host.containers).byAddress.get(ip);
      if (container !== undefined) return { kind: 'container', host, container };
      if (host.addresses.includes(ip)) return { kind: 'host', host };
    }
    const service = this.services.find(({ address }) => address === ip);
    return service === undefined ? null : serviceTarget(service);
  }

  /** The fully qualified name of whatever has this address; null if nothing has. */
  fullNameOf(ip: Ip): string | null {
    const target = this.targetAt(ip);
    return target && fullName(target);
  }
}

function containerTargets(
  host: CatalogHost,
  containers: readonly NamedContainer[],
): readonly ContainerTarget[] {
  return containers.map((container) => ({ kind: 'container', host, container }));
}

function serviceTarget(service: Service): Target {
  return { kind: 'service', service };
}

/**
 * Reduces a host's containers and names to those on one network. On a named network, each of `ownedNames` (names that
 * stay reserved while no container has them) becomes an entry without addresses, like a stopped container.
 */
function partOn(host: CatalogHost, network: string | undefined): CatalogHost {
  const { containers, ownedNames } = namesOn(host, network);
  if (network === undefined || ownedNames.length === 0) return { ...host, containers, ownedNames };
  return { ...host, containers: withRemembered(ownedNames)(containers), ownedNames: NONE };
}

const servicesByName = cached((services: readonly Service[]) => groupBy(services, ({ name }) => name));

const withRemembered = cached((keys: readonly OwnedNameKey[]) =>
  cached((running: readonly NamedContainer[]): readonly NamedContainer[] => [
    ...running,
    ...keys.map((key) => ({ names: [nameOfKey(key)], addresses: [], project: projectOfKey(key) || null })),
  ]),
);

/** The Compose projects of a host's containers. */
export const projectsIn: (containers: readonly NamedContainer[]) => readonly string[] = cached((list) => [
  ...new Set(list.flatMap((container) => projectOfContainer(container) ?? [])),
]);

const ownedNameIndex = cached((ownedNames: readonly OwnedNameKey[]) => new Set(ownedNames));

const containerIndex = cached((containers: readonly NamedContainer[]) => {
  const byName = new Map<string, NamedContainer[]>();
  const byAddress = new Map<Ip, NamedContainer>();
  for (const container of containers) {
    for (const ip of container.addresses) byAddress.set(ip, container);
    for (const name of [...container.names, ...(container.aliases ?? [])]) {
      byName.getOrInsert(name, []).push(container);
    }
  }
  return { byName, byAddress };
});
