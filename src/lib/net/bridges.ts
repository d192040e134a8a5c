/** Finds the address ranges of a host's bridges. Pure. */
import { type Cidr, cidrContains, cidrOf } from './cidr.ts';
import type { Link, LinkAddress } from './link.ts';

export interface Interfaces {
  readonly links: readonly (Pick<Link, 'name' | 'kind'> & Partial<Pick<Link, 'up' | 'index' | 'master'>>)[];
  readonly addresses: readonly Pick<LinkAddress, 'iface' | 'ip' | 'prefixLength' | 'scope'>[];
}

/** A bridge and the range of one of its addresses. */
export interface BridgeRange {
  readonly bridge: string;
  readonly range: Cidr;
}

/** The ranges of all bridges, apart from link-local ones. With `subnets`, only those whose address is in one of them. */
export function bridgeRanges(
  { links, addresses }: Interfaces,
  subnets?: readonly Cidr[],
): readonly BridgeRange[] {
  const bridges = new Set(links.filter(({ kind }) => kind === 'bridge').map(({ name }) => name));
  return addresses
    .filter(({ iface, scope }) => bridges.has(iface) && scope === 'global')
    .filter(({ ip }) => subnets === undefined || subnets.some((subnet) => cidrContains(subnet, ip)))
    .map(({ iface, ip, prefixLength }) => ({ bridge: iface, range: cidrOf(ip, prefixLength) }));
}

/** Whether the interface is administratively down, and so has no routes. A bridge that only lacks ports is up. */
export function isDown({ links }: Pick<Interfaces, 'links'>, iface: string): boolean {
  return links.some(({ name, up }) => name === iface && up === false);
}

/** Whether anything is attached to the bridge. */
export function hasPorts({ links }: Pick<Interfaces, 'links'>, bridge: string): boolean {
  const index = links.find(({ name }) => name === bridge)?.index;
  return index !== undefined && links.some(({ master }) => master === index);
}
