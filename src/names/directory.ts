/**
 * All hosts of the cluster with their names and those of their containers, as this host knows them now. Pure but for what
 * it remembers: every question of a container comes by here, and the state changes less often.
 */
import type { Ip } from '../net/ip.ts';
import type { NodeId } from '../state/lease.ts';
import type { Member } from '../state/member.ts';
import type { NamedContainer } from '../state/names.ts';
import { type ClusterState, ownLease } from '../state/state.ts';
import { hostNames, type NamedHost } from './names.ts';

export class Directory {
  readonly #nodeId: NodeId;
  #own: readonly NamedContainer[] | null = null;
  #down: ReadonlySet<NodeId> = new Set();
  #state: ClusterState | null = null;
  #hosts: readonly NamedHost[] | null = null;

  constructor(nodeId: NodeId) {
    this.#nodeId = nodeId;
  }

  /** Sets this host's containers. Until then, the list in the log is used. */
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
