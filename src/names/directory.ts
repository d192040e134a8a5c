/**
 * Works out which names exist: those of this host's containers from what its engine reports, and those of all hosts from
 * the cluster's state. No I/O.
 */
import { NAMES_PER_CONTAINER_MAX } from '../config/limits.ts';
import type { NameEntry } from '../control/answers.ts';
import type { RunningContainer } from '../docker/engine-watcher.ts';
import { type Cidr, cidrContains } from '../net/cidr.ts';
import { compareIp, type Ip } from '../net/ip.ts';
import type { NodeId } from '../state/lease.ts';
import type { Member } from '../state/member.ts';
import type { NamedContainer } from '../state/names.ts';
import { type ClusterState, ownLease } from '../state/state.ts';
import { DOMAIN, hostNames, lookUpName, type NamedHost, toLabel } from './names.ts';

/** All hosts with their names and their containers' names. The list is cached, because every DNS query needs it. */
export class Directory {
  readonly #nodeId: NodeId;
  #own: readonly NamedContainer[] | null = null;
  #down: ReadonlySet<NodeId> = new Set();
  #state: ClusterState | null = null;
  #hosts: readonly NamedHost[] | null = null;

  constructor(nodeId: NodeId) {
    this.#nodeId = nodeId;
  }

  /** Sets this host's containers. Until the first call, the list that this host announced in the Raft log is used. */
  set own(containers: readonly NamedContainer[]) {
    this.#own = containers;
    this.#hosts = null;
  }

  /** Sets the hosts whose containers cannot be reached from here. Resolving their names would only make programs wait. */
  set down(hosts: ReadonlySet<NodeId>) {
    if (hosts.size === this.#down.size && [...hosts].every((host) => this.#down.has(host))) return;
    this.#down = hosts;
    this.#hosts = null;
  }

  /** All hosts, this one first. `state` is null while there is no replica; then the last state is used. */
  hosts(state: ClusterState | null): readonly NamedHost[] {
    if (this.#hosts !== null && (state === null || isSame(state, this.#state))) return this.#hosts;
    this.#state = state ?? this.#state;
    this.#hosts = this.#make(this.#state);
    return this.#hosts;
  }

  #make(state: ClusterState | null): readonly NamedHost[] {
    if (state === null) return [{ names: [], addresses: [], containers: this.#own ?? [] }];
    const members = [...state.members.values()];
    const isOwn = ({ nodeId }: Member): boolean => nodeId === this.#nodeId;
    const others = members.filter((member) => !isOwn(member) && !this.#down.has(member.nodeId));
    return [...members.filter(isOwn), ...others].map((member) => ({
      names: hostNames(member.name),
      addresses: addressesOf(state, member),
      containers: (isOwn(member) ? this.#own : null) ?? state.names.get(member.nodeId) ?? [],
    }));
  }
}

function isSame(a: ClusterState, b: ClusterState | null): boolean {
  return a.members === b?.members && a.leases === b.leases && a.names === b.names;
}

/** The addresses at which other hosts reach a member. */
function addressesOf(state: ClusterState, { nodeId, address }: Member): readonly Ip[] {
  const { publicIp, publicIpv6 } = ownLease(state, nodeId)?.attributes ?? {};
  return [...new Set([publicIp ?? address, publicIpv6 ?? address])];
}

export interface ContainerNames {
  /** The named containers, in the order of their addresses. */
  readonly named: readonly NamedContainer[];
  /** The container names that are not valid DNS labels, sorted. */
  readonly unusable: readonly string[];
}

/** Works out the DNS names of the containers in this host's `subnets`. Others are left out: they cannot be reached. */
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

/** What `tsflannel names` shows: all containers and hosts, or those that have an address to which `name` resolves. */
export function nameEntries(hosts: readonly NamedHost[], name: string | null): readonly NameEntry[] {
  const entries = [...hosts.flatMap(containerEntries), ...hosts.flatMap(hostEntry)];
  if (name === null) return entries;
  const meant = new Set<string>(lookUpName(hosts, name.toLowerCase())?.addresses);
  return entries.filter(({ addresses }) => addresses.some((address) => meant.has(address)));
}

function containerEntries(host: NamedHost): readonly NameEntry[] {
  return host.containers.map(({ names, addresses }) => ({
    name: `${names[0]}.${host.names.at(-1)}.${DOMAIN}`,
    names,
    kind: 'container',
    nodeName: host.names[0] ?? '',
    addresses,
  }));
}

/** The entry for a host itself; none until the host has a name in the cluster. */
function hostEntry({ names, addresses }: NamedHost): readonly NameEntry[] {
  const [nodeName] = names;
  if (nodeName === undefined) return [];
  return [{ name: `${names.at(-1)}.${DOMAIN}`, names, kind: 'host', nodeName, addresses }];
}
