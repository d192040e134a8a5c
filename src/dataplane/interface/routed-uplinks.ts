/**
 * Finds the uplinks of a host in a routed network. Its address is on `lo` or a dummy device, which carries no packet, and its
 * routes say by which interfaces the packets to other hosts leave. Pure.
 */
import type { Link } from '../../lib/net/link.ts';
import { isAddressHolder, isCard } from '../../lib/net/uplinks.ts';
import type { InterfaceFacts } from './interface-facts.ts';

/**
 * The uplinks, sorted by name; none if the host has no network at all. `earlier` lists the interfaces that last had a
 * specific (non-default) route to another host. They are preferred to the default route's interface, which may belong
 * to a management network with another MTU. Otherwise the containers' MTU could change when a routing daemon
 * withdraws the route to a host that is off.
 */
export function findUplinks(network: InterfaceFacts, earlier: readonly string[]): readonly Link[] {
  const { links, ifacesToHosts, ifacesToAnywhere } = network;
  const usable = links.filter((link) => link.up && link.master === null && !isAddressHolder(link));
  const named = (names: readonly string[]): readonly Link[] =>
    usable.filter(({ name }) => names.includes(name));
  // At boot there may be no routes yet, so fall back to all network cards: their smallest MTU is safe.
  const cards = usable.filter(isCard);
  const choices = [named(ifacesToHosts), named(earlier), named(ifacesToAnywhere), cards];
  const found = choices.find((choice) => choice.length > 0) ?? [];
  return found.toSorted((a, b) => (a.name < b.name ? -1 : 1));
}
