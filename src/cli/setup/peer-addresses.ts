/**
 * Chooses one address for each host name in `init --peers`. A host becomes a voter only if it joins from the stored
 * address, so a name with several is refused instead of guessed. Pure.
 */
import type { InterfaceSelection } from '../../dataplane/interface/interface-selection.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type Cidr, cidrContains, toCidr } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip, ipFamily } from '../../lib/net/ip.ts';

const LOOPBACK: readonly Cidr[] = ['127.0.0.0/8', '::1/128'].map(toCidr);
/**
 * The addresses that no other host can have. Filtering name servers respond with the unspecified address, and mDNS adds
 * link-local ones.
 */
const UNREACHABLE: readonly Cidr[] = [...LOOPBACK, ...['0.0.0.0/8', '::/128', 'fe80::/10'].map(toCidr)];

/** An item of the list, and what it resolves to. */
export interface ResolvedPeer {
  /** The host name; null for an item that is an address. */
  readonly name: string | null;
  readonly ips: readonly Ip[];
}

export interface ThisHost {
  readonly names: readonly string[];
  readonly ips: readonly Ip[];
}

/**
 * Whether a name means this host. Debian maps a host's own name to 127.0.1.1, systemd to all of its addresses, and some
 * images not at all.
 */
export function isThisHost({ name, ips }: ResolvedPeer, host: ThisHost): boolean {
  if (name === null) return false;
  if (ips.length === 0) return host.names.some((own) => own.toLowerCase() === name.toLowerCase());
  return ips.some((ip) => isIn(LOOPBACK, ip)) || ips.every((ip) => host.ips.includes(ip));
}

/**
 * An address family that all peers have, because the hosts join in one family; `preferred` if they all have it, or
 * share none.
 */
export function commonFamily(peers: readonly ResolvedPeer[], preferred: Family): Family {
  const isCommon = (family: Family): boolean => peers.every((peer) => addressesIn(peer, family).length > 0);
  return [preferred, ...FAMILIES].find(isCommon) ?? preferred;
}

export function addressesIn({ ips }: ResolvedPeer, family: Family): readonly Ip[] {
  return ips.filter((ip) => ipFamily(ip) === family && !isIn(UNREACHABLE, ip));
}

/** The one address of a peer. Throws TsflannelError (exit 2) for an unknown or ambiguous name. */
export function onlyAddress(peer: ResolvedPeer, preferred: Family): Ip {
  const { name } = peer;
  const ips = name === null ? peer.ips : addressesIn(peer, commonFamily([peer], preferred));
  const [ip] = ips;
  if (ip === undefined)
    throw TsflannelError.of(
      'name-unresolved',
      EXIT.usage,
      `--peers: cannot resolve ${name} to the address of a host.`,
      `Check the name with "getent ahosts ${name}", or write the host's IP address instead.`,
    );
  if (ips.length > 1)
    throw ambiguous(
      `${name} has several addresses: ${ips.join(', ')}.`,
      'Replace the name with the address from which that host reaches this one.',
    );
  return ip;
}

/** Throws TsflannelError (exit 2) if a name has the address of another item, as with a cloned /etc/hosts. */
export function requireDistinct(peers: readonly { readonly name: string | null; readonly ip: Ip }[]): void {
  for (const peer of peers.filter(({ name }) => name !== null)) {
    const twin = peers.find((other) => other !== peer && other.ip === peer.ip);
    if (twin !== undefined)
      throw ambiguous(
        `${peer.name} and ${twin.name ?? twin.ip} are the same host, ${peer.ip}.`,
        'List each host once, by its IP address if its name resolves wrongly here.',
      );
  }
}

/**
 * Chooses the interface that has the address of this host's name, if a route to another host uses it or its uplinks.
 * Otherwise chooses the interface of the first route, as when the other names lead into a VPN, or the address is on
 * `lo` or a dummy interface.
 */
export function interfaceForName(
  ofName: InterfaceSelection,
  toOthers: readonly InterfaceSelection[],
): InterfaceSelection {
  const { iface, uplinks = [] } = ofName.host;
  const isUsed = toOthers.some(({ host }) => [iface, ...uplinks].includes(host.iface));
  return isUsed ? ofName : (toOthers[0] ?? ofName);
}

/** The warning for a list that has neither an address that this host announces, nor any other of its addresses. */
export function unlistedHostWarning(
  peers: readonly { readonly ip: Ip }[],
  { publicIp, publicIpv6 }: { readonly publicIp: string | null; readonly publicIpv6: string | null },
  ownIps: readonly string[],
): string | undefined {
  if (peers.length === 0 || peers.some(({ ip }) => [publicIp, publicIpv6, ...ownIps].includes(ip))) return;
  const own = publicIp ?? publicIpv6;
  return (
    `Warning: No address in --peers is on this host, which uses ${own}.\n` +
    `If it is behind 1:1 NAT, replace ${own} in the join command with its public address.`
  );
}

function isIn(ranges: readonly Cidr[], ip: Ip): boolean {
  return ranges.some((range) => cidrContains(range, ip));
}

function ambiguous(text: string, fix: string): TsflannelError {
  return TsflannelError.of('name-ambiguous', EXIT.usage, `--peers: ${text}`, fix);
}
