/** Which container or host has which DNS name in the cluster, as this host knows it at one moment. Immutable, and without I/O. */

import { isPlaceholder } from '../../../cluster/state/address-claims.ts';
import { subnetsOf } from '../../../cluster/state/lease.ts';
import type { Member } from '../../../cluster/state/member.ts';
import type { NamedNetwork } from '../../../cluster/state/named-network.ts';
import {
  type NamedContainer,
  nameOfKey,
  networkOfKey,
  type OwnedNameKey,
  ownedNameKey,
  projectOfKey,
} from '../../../cluster/state/names.ts';
import type { NodeId } from '../../../cluster/state/node-id.ts';
import type { ServiceId } from '../../../cluster/state/service-addresses.ts';
import { type ClusterState, ownLease } from '../../../cluster/state/state.ts';
import { DOMAIN } from '../../../config/domain.ts';
import { groupBy } from '../../../lib/group-by.ts';
import { cidrBase } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';

/** What a host tells the cluster about its containers. */
export interface HostNames {
  readonly containers: readonly NamedContainer[];
  /** The names that belong to Compose projects or named networks, also while no container holds them. */
  readonly ownedNames: readonly OwnedNameKey[];
}

export interface NamedHost extends HostNames {
  readonly nodeId: NodeId;
  /** The member name in lower case and, if that has a domain, its first label. */
  readonly names: readonly string[];
  /** The addresses at which containers reach the host itself. */
  readonly addresses: readonly Ip[];
  readonly isOwn: boolean;
  /** False while every path to the host is down. */
  readonly isReachable: boolean;
  /** True once its agent has been missing for longer than a restart takes. Other containers may then have its containers' addresses. */
  readonly isAgentGone: boolean;
}

/** A container, or a host itself, that a name leads to. */
export interface Target {
  readonly host: NamedHost;
  /** Null for the host itself. */
  readonly container: NamedContainer | null;
}

/** The containers with one value of the label `io.tsflannel.service` on one named network, behind one address. */
export interface Service extends ServiceId {
  readonly address: Ip;
  /** Its running containers. */
  readonly replicas: readonly Target[];
  /** The Compose project of its containers; null if they have none, or several. */
  readonly project: string | null;
  /** Whether a running container has the service's name, which then resolves to that container. */
  readonly isShadowed: boolean;
}

/** Services belong to no host. A directory lists them as the containers of a host without a name, so that all forms of names apply. */
export function serviceHost(services: readonly Service[]): NamedHost {
  const containers = services
    .filter(({ isShadowed }) => !isShadowed)
    .map((standsFor) => {
      const { name, address, network, project } = standsFor;
      return { names: [name], addresses: [address], network, project, standsFor };
    });
  return {
    nodeId: NO_HOST,
    names: [],
    addresses: [],
    isOwn: false,
    isReachable: true,
    isAgentGone: false,
    containers,
    ownedNames: NONE,
  };
}

/** The service that a target is; undefined for a container or host. */
export function serviceOf({ container }: Target): Service | undefined {
  return container !== null && 'standsFor' in container ? (container.standsFor as Service) : undefined;
}

export class Directory {
  /** All hosts, this one first. */
  readonly hosts: readonly NamedHost[];
  readonly networks: readonly Pick<NamedNetwork, 'id' | 'name'>[];
  readonly #parts = new Map<string | undefined, Directory>();

  constructor(hosts: readonly NamedHost[], networks: Directory['networks'] = []) {
    this.hosts = hosts.toSorted((a, b) => Number(b.isOwn) - Number(a.isOwn));
    this.networks = networks;
  }

  /** The part that is on the shared network. */
  get shared(): Directory {
    return this.on(undefined);
  }

  get onlyHosts(): Directory {
    return this.on('no network has this id');
  }

  get nothing(): Directory {
    return new Directory([]);
  }

  /** The part that is on the network with this id. Each name that a named network remembers is a container without addresses in it. */
  on(network: string | undefined): Directory {
    const part =
      this.#parts.get(network) ??
      new Directory(this.hosts.map((host) => ({ ...host, ...namesOn(host, network) })));
    this.#parts.set(network, part);
    return part;
  }

  /** The name of a target's named network; null on the shared network. */
  networkOf({ container }: Target): string | null {
    const id = container?.network;
    return id === undefined ? null : (this.networks.find((network) => network.id === id)?.name ?? id);
  }

  containersNamed(name: string, hosts: readonly NamedHost[] = this.hosts): readonly Target[] {
    return hosts.flatMap((host) =>
      (containerIndex(host.containers).byName.get(name) ?? []).map((container) => ({ host, container })),
    );
  }

  hostsNamed(name: string): readonly NamedHost[] {
    return this.hosts.filter(({ names }) => names.includes(name));
  }

  /** Whether a name belongs to a Compose project: one of its containers holds it, or a host remembers it. */
  projectHas(project: string, name: string): boolean {
    const key = ownedNameKey(project, name);
    return (
      this.hosts.some(({ ownedNames }) => ownedNameIndex(ownedNames).has(key)) ||
      this.containersNamed(name).some((target) => projectOf(target) === project)
    );
  }

  targetAt(ip: Ip): Target | null {
    for (const host of this.hosts) {
      const container = containerIndex(host.containers).byAddress.get(ip);
      if (container !== undefined) return { host, container };
      if (host.addresses.includes(ip)) return { host, container: null };
    }
    return null;
  }

  /** The fully qualified name of the container or host with this address; null if there is none. */
  fullNameOf(ip: Ip): string | null {
    const target = this.targetAt(ip);
    return target && fullName(target);
  }
}

export function addressesOf({ host, container }: Target): readonly Ip[] {
  return (container ?? host).addresses;
}

export function fullName({ host, container }: Target): string {
  return [container?.names[0], host.names.at(-1), DOMAIN].filter((part) => part !== undefined).join('.');
}

/**
 * A target's Compose project; null if it has none, and undefined if that is unknown. Hosts share projects only from feature
 * level 7 on. Until then the project is guessed from the name that Compose gives a container, PROJECT-SERVICE-NUMBER. That is
 * good enough to keep a project with its own containers, but not to call a name ambiguous.
 */
export function projectOf({ container }: Pick<Target, 'container'>): string | null | undefined {
  if (container === null) return null;
  if (container.project !== undefined) return container.project;
  const [own = '', ...others] = container.names;
  const [, stem = ''] = /^(.+)[-_]\d+$/.exec(own) ?? [];
  const service = others.find((name) => stem.endsWith(`-${name}`) || stem.endsWith(`_${name}`));
  return service === undefined ? undefined : stem.slice(0, -service.length - 1);
}

/** The members of a cluster with the names that they have announced. */
export function hostsOf(
  state: ClusterState,
  ownId: NodeId,
  down: ReadonlySet<NodeId>,
  agentsGone: ReadonlySet<NodeId> = new Set(),
): readonly NamedHost[] {
  return [...state.members.values()].map((member) => ({
    nodeId: member.nodeId,
    names: hostNames(member.name),
    addresses: hostAddresses(state, member),
    isOwn: member.nodeId === ownId,
    isReachable: !down.has(member.nodeId),
    isAgentGone: agentsGone.has(member.nodeId),
    containers: state.names.get(member.nodeId) ?? NONE,
    ownedNames: state.services.get(member.nodeId) ?? NONE,
  }));
}

const NONE: readonly never[] = [];
const NO_HOST = '' as NodeId;

export function hostNames(memberName: string): readonly string[] {
  const whole = memberName.toLowerCase();
  const [first = whole] = whole.split('.');
  return first === whole ? [whole] : [whole, first];
}

/** A host's public addresses. Behind NAT those lead to a router, so the host's addresses in its own subnets are given. */
function hostAddresses(state: ClusterState, { nodeId, address, behindNat }: Member): readonly Ip[] {
  const lease = ownLease(state, nodeId);
  if (behindNat) return lease === undefined ? [] : subnetsOf(lease).map(cidrBase);
  const { publicIp, publicIpv6 } = lease?.attributes ?? {};
  return [...new Set([publicIp ?? address, publicIpv6 ?? address])].filter((ip) => !isPlaceholder(ip));
}

/** Caches a function of a list. A host's lists are replaced and never changed, so a change indexes only that host again. */
function perList<List extends object, T>(compute: (list: List) => T): (list: List) => T {
  const cache = new WeakMap<List, T>();
  return (list) => {
    const value = cache.get(list) ?? compute(list);
    cache.set(list, value);
    return value;
  };
}

/** The part of a host's names that is on one network; undefined stands for the shared network. */
export function namesOn({ containers, ownedNames }: HostNames, network: string | undefined): HostNames {
  const running = containersByNetwork(containers).get(network) ?? NONE;
  const keys = ownedNamesByNetwork(ownedNames).get(network) ?? NONE;
  if (network === undefined) return { containers: running, ownedNames: keys };
  return { containers: keys.length === 0 ? running : withRemembered(keys)(running), ownedNames: NONE };
}

const containersByNetwork = perList((containers: readonly NamedContainer[]) =>
  groupBy(containers, ({ network }) => network),
);

const ownedNamesByNetwork = perList((ownedNames: readonly OwnedNameKey[]) =>
  groupBy(ownedNames, networkOfKey),
);

const withRemembered = perList((keys: readonly OwnedNameKey[]) =>
  perList((running: readonly NamedContainer[]): readonly NamedContainer[] => [
    ...running,
    ...keys.map((key) => ({ names: [nameOfKey(key)], addresses: [], project: projectOfKey(key) || null })),
  ]),
);

/** The Compose projects of a host's containers. */
export const projectsIn: (containers: readonly NamedContainer[]) => readonly string[] = perList((list) => [
  ...new Set(list.flatMap((container) => projectOf({ container }) ?? [])),
]);

const ownedNameIndex = perList((ownedNames: readonly OwnedNameKey[]) => new Set(ownedNames));

const containerIndex = perList((containers: readonly NamedContainer[]) => {
  const byName = new Map<string, NamedContainer[]>();
  const byAddress = new Map<Ip, NamedContainer>();
  for (const container of containers) {
    for (const ip of container.addresses) byAddress.set(ip, container);
    for (const name of [...container.names, ...(container.aliases ?? [])]) {
      const same = byName.get(name);
      if (same === undefined) byName.set(name, [container]);
      else same.push(container);
    }
  }
  return { byName, byAddress };
});
