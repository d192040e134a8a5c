/** The services of the cluster, and which of their replicas get new connections. Pure. */
import {
  type NamedContainer,
  nameOfKey,
  networkOfKey,
  projectOfKey,
} from '../../cluster/state/containers/names.ts';
import type { ServiceAddress } from '../../cluster/state/networks/service-addresses.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { cached, haveSameItems, NONE } from '../../lib/collections/immutable.ts';
import { missingFrom } from '../../lib/collections/set-union.ts';
import type { Catalog, CatalogHost, HostedContainer, Service } from './catalog.ts';
import { isSubstitute } from './draining.ts';

/**
 * The services for these addresses. `previous` only saves work: a service from it is reused unless a changed host
 * uses the service's name.
 */
export function servicesOf(
  addresses: readonly ServiceAddress[],
  hosts: readonly CatalogHost[],
  previous: Pick<Catalog, 'hosts' | 'services'> = { hosts: NONE, services: NONE },
): readonly Service[] {
  if (addresses.length === 0) return NONE;
  const changedHosts = [...missingFrom(hosts, previous.hosts), ...missingFrom(previous.hosts, hosts)];
  const changed = changedHosts.map(indexOf);
  const all = hosts.map(indexOf);
  const services = addresses.map((assigned, place) => {
    const { network, name, address } = assigned;
    const usesName = ({ names }: HostIndex): boolean => names.get(network)?.has(name) === true;
    const before = previous.services[place];
    const isSame = before?.address === address && before.name === name && before.network === network;
    return isSame && !changed.some(usesName) ? before : toService(assigned, all.filter(usesName));
  });
  return haveSameItems(services, previous.services) ? previous.services : services;
}

interface HostIndex {
  readonly host: CatalogHost;
  /**
   * The names in use on each network: those of containers and their services, and the host's `ownedNames`. The
   * value is true if the name belongs to a container that is not a replica of the service with that name, and so
   * hides the service.
   */
  readonly names: ReadonlyMap<string, ReadonlyMap<string, boolean>>;
  readonly byService: ReadonlyMap<string | undefined, readonly NamedContainer[]>;
}

const indexOf = cached((host: CatalogHost): HostIndex => {
  const names = new Map<string, Map<string, boolean>>();
  const add = (network: string | undefined, name: string | undefined, shadows: boolean): void => {
    if (network === undefined || name === undefined) return;
    names.getOrInsert(network, new Map()).set(name, shadows);
  };
  for (const [name, keys] of ownedByName(host.ownedNames))
    for (const key of keys) add(networkOfKey(key), name, false);
  for (const { network, service } of host.containers) add(network, service, false);
  for (const container of host.containers)
    for (const name of container.names) if (name !== container.service) add(container.network, name, true);
  return { host, names, byService: groupBy(host.containers, ({ service }) => service) };
});

const ownedByName = cached((keys: CatalogHost['ownedNames']) => groupBy(keys, nameOfKey));

function toService({ network, name, address }: ServiceAddress, hosts: readonly HostIndex[]): Service {
  const replicas: HostedContainer[] = [];
  /** The Compose projects that own the name; an empty string stands for an owner without a project. */
  const projects = new Set<string>();
  for (const { host, byService } of hosts) {
    for (const container of byService.get(name) ?? NONE)
      if (container.network === network) replicas.push({ host, container });
    for (const key of ownedByName(host.ownedNames).get(name) ?? NONE)
      if (networkOfKey(key) === network) projects.add(projectOfKey(key));
  }
  const [first] = projects;
  const project = projects.size === 1 && first ? first : null;
  const isShadowed = hosts.some(({ names }) => names.get(network)?.get(name));
  return { network, name, address, replicas, project, isShadowed };
}

/**
 * Whether a service has the name of a Compose service, and replicas in several projects. Its address then
 * leads nowhere, because a client that has resolved its own `db` must not reach another application's.
 */
export function isContested({ name, replicas }: Service): boolean {
  if (!replicas.some(({ container }) => container.names.includes(name))) return false;
  return new Set(replicas.map(({ container }) => container.project)).size > 1;
}

/** What speaks against a replica, from the least to the most serious. */
const DRAWBACKS = ['none', 'host unverified', 'unhealthy', 'host lost'] as const;

function drawbackOf({ host, container }: HostedContainer): (typeof DRAWBACKS)[number] {
  if (host.liveness === 'lost') return 'host lost';
  if (container.healthy === false) return 'unhealthy';
  return host.liveness === 'up' ? 'none' : 'host unverified';
}

/** The replicas that are fit for new connections: those with the least serious drawback. */
export function activeReplicas(service: Service): readonly HostedContainer[] {
  if (isContested(service)) return [];
  const { replicas } = service;
  const inService = replicas.some(isSubstitute) ? replicas.filter(({ host }) => !host.isDrained) : replicas;
  for (const drawback of DRAWBACKS) {
    const active = inService.filter((replica) => drawbackOf(replica) === drawback);
    if (active.length > 0) return active;
  }
  return [];
}

/** The active replicas to which this host confines its new connections; none if it uses all. */
export function preferredReplicas(service: Service): readonly HostedContainer[] {
  if (!service.replicas.some(prefersLocal)) return NONE;
  return activeReplicas(service).filter(({ host }) => host.isOwn);
}

function prefersLocal({ host, container }: HostedContainer): boolean {
  return host.preferringLocal?.some((ip) => container.addresses.includes(ip)) === true;
}
