/**
 * The chains that keep a forbidden TCP connection from going on after a flush of the firewall. Pure.
 *
 * Conntrack picks up a connection whose start it has missed, and takes the sender of the next packet for the client. If that is
 * the server, the true client's packets would pass as replies. So where only one side may connect, that side's packet
 * starts an entry only if its ports show it to be the client.
 *
 * The chains have the type nat, which sees only the first packet of an entry, and so costs all others nothing.
 */
import type { Cidr } from '../../../lib/net/cidr.ts';
import type { Stage } from '../../../linux/firewall/hooks.ts';
import {
  baseChain,
  type Chain,
  type ObjectName,
  type Recheck,
} from '../../../linux/firewall/nft-description.ts';

/** Linux chooses the ports of clients from here on. */
export const CLIENT_PORT_MIN = 32_768;

const NO_DOUBT: readonly string[] = [
  'tcp flags syn accept',
  'meta l4proto != tcp accept',
  // The reset of a `reject` rule passes NAT chains with the entry of the packet that it refuses.
  'ct direction reply accept',
  // The server's packets never go to the address that NAT translates.
  'ct status dnat accept',
  `tcp sport >= ${CLIENT_PORT_MIN} tcp dport < ${CLIENT_PORT_MIN} accept`,
];

/** `rules` see the packets that may be a server's, and drop those whose recipient must not connect to the sender. */
export function pickupChain(stage: Stage, rules: readonly string[], name: ObjectName = 'tsf-pickups'): Chain {
  return baseChain(name, stage, [...NO_DOUBT, ...rules]);
}

/** What a table with such a chain asks for, if the chain protects these addresses. */
export function pickupsIn(ranges: readonly Cidr[]): readonly Recheck[] {
  return ranges.map((range) => ({ kind: 'pickups', range }));
}
