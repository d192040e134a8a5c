/**
 * Finds the uplinks of a host in a routed network. Its address is on `lo` or a dummy device, which carries no packet, and its
 * routes say by which interfaces the packets to other hosts leave. Pure.
 */
import type { Link } from '../../lib/net/link.ts';
import { isAddressHolder, isCard } from '../../lib/net/uplinks.ts';
import type { InterfaceFacts } from './interface-facts.ts';

/**
 * The uplinks, sorted by name; none if the host has no network at all. `earlier` are the interfaces by which
 * routes other than the default route last led to other hosts. They come before the default route, which may
 * belong to a management network with another MTU: a routing daemon withdraws the route to a host that is
 * off, and that must not change the MTU of containers.
 */
export function findUplinks(network: InterfaceFacts, earlier: readonly string[]): readonly Link[] {
  const { links, ifacesToHosts, ifacesToAnywhere } = network;
  const usable = links.filter((link) => link.up && link.master === null && !isAddressHolder(link));
  const named = (names: readonly string[]): readonly Link[] =>
    usable.filter(({ name }) => names.includes(name));
  // At boot the routes come later, and the least MTU of all cards is safe until then.
  const cards = usable.filter(isCard);
  const choices = [named(ifacesToHosts), named(earlier), named(ifacesToAnywhere), cards];
  const found = choices.find((choice) => choice.length > 0) ?? [];
  return found.toSorted((a, b) => (a.name < b.name ? -1 : 1));
}
