/** Tells from the leases whether an address belongs to a host of the cluster or to its containers, and to which host. Pure. */
import { type LeaseSnapshot, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { gatewayOf, sliceLength } from '../../cluster/state/networks/named-network.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { type Cidr, cidrBase, cidrFamily, cidrLength } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily, ipv4Number, maskIp } from '../../lib/net/ip.ts';

export interface Location {
  readonly kind: 'container' | 'host' | 'external';
  /**
   * The host that has the address. Null for an external address, and for one of a container network that no
   * host holds.
   */
  readonly nodeId: NodeId | null;
}

const EXTERNAL: Location = { kind: 'external', nodeId: null };
const UNASSIGNED: Location = { kind: 'container', nodeId: null };

export class AddressBook {
  readonly #hosts = new Map<Ip, Location>();
  readonly #subnets = new PrefixMap<Location>();
  readonly #named = new PrefixMap<Cidr>();
  readonly #slots: ReadonlyMap<number, NodeId>;

  constructor(snapshot: LeaseSnapshot<NetworkConfig> | null) {
    const { config, own = null, draining = [], peers = [], networks } = snapshot ?? {};
    for (const range of [config?.Network, config?.IPv6Network])
      if (range !== undefined) this.#subnets.set(range, UNASSIGNED);
    for (const lease of [...peers, ...draining, ...(own === null ? [] : [own])]) {
      const { nodeId, attributes } = lease;
      const subnets = subnetsOf(lease);
      for (const subnet of subnets) this.#subnets.set(subnet, { kind: 'container', nodeId });
      const { publicIp, publicIpv6, interfaceIp } = attributes;
      for (const ip of [
        publicIp,
        publicIpv6,
        interfaceIp,
        ...subnets.map(cidrBase),
        ...subnets.map(gatewayOf),
      ])
        if (ip !== null) this.#addHost(ip, nodeId);
    }
    for (const { range } of networks?.list ?? []) this.#named.set(range, range);
    this.#slots = new Map(networks?.slots.map(({ slot, nodeId }) => [slot, nodeId]));
  }

  locate(ip: Ip): Location {
    const range = this.#named.get(ip);
    if (range === undefined) return this.#hosts.get(ip) ?? this.#subnets.get(ip) ?? EXTERNAL;
    const offset = ipv4Number(ip) - ipv4Number(cidrBase(range));
    const size = 2 ** (32 - sliceLength(range));
    const nodeId = this.#slots.get(Math.floor(offset / size));
    if (nodeId === undefined) return UNASSIGNED;
    return { kind: offset % size <= 1 ? 'host' : 'container', nodeId };
  }

  /**
   * Records an address of a host. Hosts behind NAT may share an address, which then identifies none of them.
   */
  #addHost(ip: Ip, nodeId: NodeId): void {
    const isShared = this.#hosts.has(ip) && this.#hosts.get(ip)?.nodeId !== nodeId;
    this.#hosts.set(ip, isShared ? EXTERNAL : { kind: 'host', nodeId });
  }
}

/** Finds the value of the longest prefix that contains an address, with one lookup for each prefix length in use. */
export class PrefixMap<T> {
  readonly #levels: Record<Family, { length: number; values: Map<Ip, T> }[]> = { 4: [], 6: [] };

  set(cidr: Cidr, value: T): void {
    const levels = this.#levels[cidrFamily(cidr)];
    const length = cidrLength(cidr);
    const level = levels.find((each) => each.length === length) ?? { length, values: new Map() };
    if (!levels.includes(level)) levels.push(level);
    levels.sort((a, b) => b.length - a.length);
    level.values.set(cidrBase(cidr), value);
  }

  get(ip: Ip): T | undefined {
    for (const { length, values } of this.#levels[ipFamily(ip)]) {
      const value = values.get(maskIp(ip, length));
      if (value !== undefined) return value;
    }
    return undefined;
  }
}
