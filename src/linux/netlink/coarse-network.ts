/**
 * Networks reduced to their first 32 bits, for a quick test whether two of them overlap: in a packet filter, or on each
 * of half a million routes. For IPv6 the test may say yes too often, but never no by mistake. Pure.
 */

import { type Cidr, cidrBase, cidrFamily, cidrLength } from '../../lib/net/cidr.ts';
import { type Family, ipToBigInt, ipv4Number } from '../../lib/net/ip.ts';
import { RTA } from './constants.ts';
import { ROUTE_BYTES } from './messages.ts';
import { readU16 } from './structs.ts';

export interface CoarseNetwork {
  readonly family: Family;
  /** The first 32 bits of the address. */
  readonly word: number;
  /** The prefix length, at most 32. */
  readonly length: number;
}

export function coarseNetwork(network: Cidr): CoarseNetwork {
  const family = cidrFamily(network);
  const word = family === 4 ? ipv4Number(cidrBase(network)) : Number(ipToBigInt(cidrBase(network)) >> 96n);
  return { family, word, length: Math.min(32, cidrLength(network)) };
}

/** Whether the destination of a route may overlap `network`. `route` is a route message without its header. */
export function mayOverlap(network: CoarseNetwork, route: Buffer): boolean {
  const length = Math.min(network.length, route[1] ?? 0);
  const at = length === 0 ? -1 : destination(route);
  return at < 0 || (route.readUInt32BE(at) ^ network.word) >>> (32 - length) === 0;
}

/** The offset of the destination in a route message; -1 if there is none. */
function destination(route: Buffer): number {
  for (let at = ROUTE_BYTES; at + 8 <= route.length;) {
    if (readU16.call(route, at + 2) === RTA.dst) return at + 4;
    at += Math.max(4, (readU16.call(route, at) + 3) & ~3);
  }
  return -1;
}

/** Reduces a list of networks to at most `count` that cover them all, by widening the most specific ones first. */
export function coarsen(networks: readonly CoarseNetwork[], count: number): readonly CoarseNetwork[] {
  let found = widen(networks, 32, count);
  for (let longest = 31; found.length > count && longest >= 0; longest--)
    found = widen(networks, longest, count);
  return found;
}

/** The distinct networks with prefixes of at most this length. Stops as soon as there are more than `count`. */
function widen(networks: readonly CoarseNetwork[], longest: number, count: number): readonly CoarseNetwork[] {
  const found = new Map<string, CoarseNetwork>();
  for (const network of networks) {
    const wider = shorten(network, longest);
    found.set(`${wider.family} ${wider.word}/${wider.length}`, wider);
    if (found.size > count) break;
  }
  return [...found.values()];
}

function shorten({ family, word, length }: CoarseNetwork, longest: number): CoarseNetwork {
  if (length <= longest) return { family, word, length };
  // Length 0 is a special case, because JavaScript treats a shift by 32 as a shift by 0.
  return { family, word: longest === 0 ? 0 : (word & (-1 << (32 - longest))) >>> 0, length: longest };
}
