/**
 * Decides which Nodes get routes. Kubernetes lets two Nodes have the same podCIDR or address, as when a machine is
 * replaced before its Node is deleted. This node then wins, and among other Nodes the newest. Pure.
 */
import { type Lease, subnetsOf } from '../../cluster/state/leases/lease.ts';
import { addressesOf, type NodeLease } from '../../cluster/state/leases/node-record.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { type Cidr, cidrBase, cidrContains, cidrFamily, cidrLength, cidrOf } from '../../lib/net/cidr.ts';
import { type Family, ipFamily } from '../../lib/net/ip.ts';
import type { LinkAddress } from '../../lib/net/link.ts';
import { DecodeError } from '../../lib/text/strict-json.ts';
import { readLease } from './annotations.ts';
import type { KubeNode } from './node-object.ts';

export interface SkippedNode {
  readonly name: string;
  /** Why the Node is skipped, as a clause for users. */
  readonly reason: string;
}

/** The Nodes that get routes, and the Nodes that do not. Both lists are sorted by name. */
export interface PeerSelection {
  readonly peers: readonly NodeLease[];
  readonly skipped: readonly SkippedNode[];
}

export class PeerSelector {
  readonly #config: NetworkConfig;
  /**
   * Caches the parsed form of each Node, so that its lease stays the same object and snapshots are cheap to compare.
   */
  readonly #parsed = new WeakMap<KubeNode, NodeLease | SkippedNode>();

  constructor(config: NetworkConfig) {
    this.#config = config;
  }

  select(own: NodeLease, nodes: Iterable<KubeNode>): PeerSelection {
    const others = [...nodes].filter(({ name }) => name !== own.name).sort(newestFirst);
    const parsed = others.map((node) => this.#parse(node));
    const candidates = parsed.filter((node) => 'lease' in node);
    const skipped = parsed.filter((node) => 'reason' in node);
    const claims = new Claims([own, ...candidates]);
    const peers: NodeLease[] = [];
    claims.add(own);
    for (const node of candidates) {
      const reason = claims.conflictOf(node);
      if (reason === null) {
        claims.add(node);
        peers.push(node);
      } else skipped.push({ name: node.name, reason });
    }
    return { peers: peers.sort(byName), skipped: skipped.sort(byName) };
  }

  #parse(node: KubeNode): NodeLease | SkippedNode {
    return this.#parsed.getOrInsertComputed(node, () => leaseOrReason(node, this.#config));
  }
}

/** The ranges of the interface that has this node's announced address. Hosts in them reach this node without NAT. */
export function announcedLinks({ lease }: NodeLease, addresses: readonly LinkAddress[]): readonly Cidr[] {
  return addressesOf(lease).flatMap((announced) => {
    const holder = addresses.find(({ ip }) => ip === announced)?.iface;
    return addresses
      .filter(({ iface, ip }) => iface === holder && ipFamily(ip) === ipFamily(announced))
      .map(({ ip, prefixLength }) => cidrOf(ip, prefixLength));
  });
}

/**
 * Drops the source addresses of a peer behind NAT that lie outside `links`. Outside this node's own links, a private
 * address may belong to any other host.
 */
export function withVisibleSources(peer: NodeLease, links: readonly Cidr[]): NodeLease {
  if (!peer.isBehindNat || peer.sourceIps === undefined) return peer;
  return { ...peer, sourceIps: peer.sourceIps.filter((ip) => links.some((link) => cidrContains(link, ip))) };
}

function leaseOrReason(node: KubeNode, config: NetworkConfig): NodeLease | SkippedNode {
  try {
    return readLease(node, config);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    return { name: node.name, reason: error.message };
  }
}

/** Orders Nodes by creation time, which has whole seconds. The name breaks a tie, so that all agents choose the same Node. */
function newestFirst(a: KubeNode, b: KubeNode): number {
  if (a.createdAt !== b.createdAt) return a.createdAt > b.createdAt ? -1 : 1;
  return byName(a, b);
}

function byName(a: Pick<KubeNode, 'name'>, b: Pick<KubeNode, 'name'>): number {
  return a.name < b.name ? -1 : 1;
}

/** The subnets and identifiers that are taken. Finds an overlap with one lookup for each prefix length in the cluster. */
class Claims {
  readonly #lengths: Record<Family, Set<number>> = { 4: new Set(), 6: new Set() };
  readonly #owners = new Map<string, string>();
  /** For each larger subnet that contains a taken subnet, the owner of the taken subnet. */
  readonly #partOwners = new Map<Cidr, string>();

  constructor(candidates: readonly NodeLease[]) {
    for (const { lease } of candidates)
      for (const subnet of subnetsOf(lease)) this.#lengths[cidrFamily(subnet)].add(cidrLength(subnet));
  }

  add({ name, lease }: NodeLease): void {
    for (const identifier of identifiersOf(lease)) this.#owners.set(identifier, name);
    for (const subnet of subnetsOf(lease)) {
      this.#owners.set(subnet, name);
      for (const supernet of this.#supernetsOf(subnet)) this.#partOwners.set(supernet, name);
    }
  }

  conflictOf({ lease }: NodeLease): string | null {
    for (const subnet of subnetsOf(lease)) {
      const taken = [subnet, ...this.#supernetsOf(subnet)].find((each) => this.#owners.has(each));
      const owner = taken === undefined ? this.#partOwners.get(subnet) : this.#owners.get(taken);
      if (owner !== undefined) return `the podCIDR ${subnet} overlaps the podCIDR of Node ${owner}`;
    }
    const shared = identifiersOf(lease).find((each) => this.#owners.has(each));
    return shared === undefined ? null : `Node ${this.#owners.get(shared)} also has the ${shared}`;
  }

  #supernetsOf(subnet: Cidr): readonly Cidr[] {
    const shorter = [...this.#lengths[cidrFamily(subnet)]].filter((length) => length < cidrLength(subnet));
    return shorter.map((length) => cidrOf(cidrBase(subnet), length));
  }
}

/**
 * The addresses, MACs and key that identify a peer to the kernel, worded for users. Cloned machines may have the same
 * MAC or key.
 */
function identifiersOf(lease: Lease): readonly string[] {
  const { backendData, backendV6Data, wireguard } = lease.attributes;
  const identifiers = addressesOf(lease).map((address) => `address ${address}`);
  if (backendData) identifiers.push(`VtepMAC ${backendData.VtepMAC}`);
  if (backendV6Data) identifiers.push(`IPv6 VtepMAC ${backendV6Data.VtepMAC}`);
  if (wireguard) identifiers.push(`WireGuard key ${wireguard.publicKey}`);
  return identifiers;
}
