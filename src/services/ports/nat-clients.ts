/**
 * Decides whether another program's NAT rule applies to external clients of this host's own addresses. One for a LAN, a bridge
 * or some sources does not, and neither does one that depends on a set or a mark: it must not stop a forwarded port. Pure.
 */
import { cidrContains, parseCidr } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily, isLoopback } from '../../lib/net/ip.ts';
import { isPrivate } from '../../lib/net/private-ranges.ts';
import { isCard } from '../../lib/net/uplinks.ts';
import { type ActualRoute, type ActualState, nextHopsOf } from '../../linux/kernel.ts';

/** Where external clients reach this host. */
export interface Exposure {
  readonly ifaces: readonly string[];
  readonly addresses: readonly Ip[];
}

/** What a rule requires of a client's packet, apart from its protocol and port. A list is null if the rule has none. */
export interface ClientMatch {
  readonly ifaces: readonly string[] | null;
  readonly exceptIfaces: readonly string[] | null;
  readonly destinations: readonly string[] | null;
  readonly exceptDestinations: readonly string[] | null;
  /** Whether it selects some sources, or depends on what the rule's text does not show. */
  readonly isSelective: boolean;
}

const IPTABLES_SELECTIVE: readonly RegExp[] = [
  /(?<! !) (-s (?!0\.0\.0\.0\/0 )|--(src-range|mac-source|physdev-in|src-group|mark|match-set|src-type LOCAL) )/,
  / --dst-range | --match-set \S+ \S*dst/,
];
const NFT_SELECTIVE: readonly RegExp[] = [
  / (ip|ether) saddr (?!!= |0\.0\.0\.0\/0 |mod |map |\. )/,
  / (meta mark|ct mark|iifgroup|ibrname) (?!!= |set )/,
  / (ip daddr|iif|iifname) (!= )?@| fib saddr type local | xt match "?(set|iprange|physdev|mac)\b/,
  /(?<! jhash) (ip [sd]addr|iif|iifname) \. /,
];

/** External are the interfaces of IPv4's default routes and the cards with a public address; without any, all cards. */
export function exposureOf(
  { links, addresses }: Pick<ActualState, 'links' | 'addresses'>,
  defaultRoutes: readonly ActualRoute[],
): Exposure {
  const own = addresses.filter(({ ip }) => ipFamily(ip) === 4 && !isLoopback(ip));
  const cards = own.filter(({ iface }) => links.some((link) => link.name === iface && isCard(link)));
  const routes = defaultRoutes.filter(({ dst, type }) => dst === '0.0.0.0/0' && type === 'unicast');
  const known = [...routes.flatMap(nextHopsOf), ...cards.filter(({ ip }) => !isPrivate(ip))];
  const ifaces = [...new Set((known.length > 0 ? known : cards).flatMap(({ iface }) => iface ?? []))];
  const isInnerBridge = (iface: string): boolean =>
    !ifaces.includes(iface) && links.some(({ name, kind }) => name === iface && kind === 'bridge');
  const reachable = own.filter(({ iface, ip }) => !isPrivate(ip) || !isInnerBridge(iface));
  return { ifaces, addresses: reachable.map(({ ip }) => ip) };
}

/** `text` is a rule without its comment. */
export function iptablesClients(text: string): ClientMatch {
  const listOf = (option: string): readonly string[] | null =>
    new RegExp(`${option} (\\S+)`).exec(text)?.[1]?.split(',') ?? null;
  return {
    ifaces: listOf('(?<! !) -i'),
    exceptIfaces: listOf(' ! -i'),
    destinations: listOf('(?<! !) -d'),
    exceptDestinations: listOf(' ! -d'),
    isSelective: IPTABLES_SELECTIVE.some((pattern) => pattern.test(text)),
  };
}

/** `text` is a rule without its comment, and begins with a space. */
export function nftClients(text: string): ClientMatch {
  return {
    ifaces: nftValues(text, 'iif(?:name)?'),
    exceptIfaces: nftValues(text, 'iif(?:name)? !='),
    destinations: nftValues(text, 'ip daddr'),
    exceptDestinations: nftValues(text, 'ip daddr !='),
    isSelective: NFT_SELECTIVE.some((pattern) => pattern.test(text)),
  };
}

/** The values with which a rule compares `key`; null unless it lists them. */
export function nftValues(text: string, key: string): readonly string[] | null {
  const [, value] = new RegExp(` ${key} (\\{[^}]*\\}|(?!!=|@|\\. |v?map )\\S+)`).exec(text) ?? [];
  return value?.split(/[{}", ]+/).filter(Boolean) ?? null;
}

export function matchesExternalClients(match: ClientMatch, { ifaces, addresses }: Exposure): boolean {
  if (match.isSelective) return false;
  const entered = ifaces.filter((iface) => match.ifaces?.some((name) => names(name, iface)) ?? true);
  const isExcepted = (iface: string): boolean =>
    match.exceptIfaces?.some((name) => names(name, iface)) ?? false;
  if ((match.ifaces ?? match.exceptIfaces) !== null && entered.every(isExcepted)) return false;
  // A rule that spares an address of this host is meant for traffic that passes through.
  if (match.exceptDestinations !== null && includesAny(match.exceptDestinations, addresses)) return false;
  return match.destinations === null || includesAny(match.destinations, addresses);
}

/** Whether one of a rule's addresses or ranges includes one of `addresses`. */
export function includesAny(texts: readonly string[], addresses: readonly Ip[]): boolean {
  return texts.some((text) => {
    const range = parseCidr(text);
    return addresses.some((ip) => (range === undefined ? ip === text : cidrContains(range, ip)));
  });
}

/** A wildcard ends with `+` in iptables, and with `*` in nftables. */
function names(pattern: string, iface: string): boolean {
  return /[+*]$/.test(pattern) ? iface.startsWith(pattern.slice(0, -1)) : iface === pattern;
}
