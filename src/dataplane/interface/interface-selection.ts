/**
 * Chooses the interface and addresses of this host for traffic between hosts. With flags the rules are flannel's.
 * Without flags it takes the interface that leads to the cluster; flannel takes that of the default route, which is the
 * wrong one on virtual machines with two NICs. A host that has run before keeps the addresses that the others know,
 * even if it gets further ones, and waits for an interface that is gone, as that of a VPN is while it restarts. Pure:
 * links, addresses and route lookups come in as data. It never guesses: if nothing matches it says why.
 */
import { compileInterfacePattern } from '../../config/interface-pattern.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { type Cidr, cidrContains, cidrOf } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip, ipFamily, parseIp } from '../../lib/net/ip.ts';
import type { Link, LinkAddress, RouteAnswer } from '../../lib/net/link.ts';
import type { Mac } from '../../lib/net/mac.ts';
import { isAddressHolder } from '../../lib/net/uplinks.ts';
import { bondMacsBelow } from './bonds.ts';
import type { InterfaceFacts } from './interface-facts.ts';
import { findUplinks } from './routed-uplinks.ts';
import { knownAddress, looksVirtual, usable, usableInBoth } from './usable-addresses.ts';
import { inVrfText, LEAVE_VRF, vrfOf } from './vrf.ts';

/**
 * The interface for traffic between hosts, as it is at one moment. Index, addresses and MTU can change while the agent
 * runs.
 */
export interface HostInterface {
  readonly iface: string;
  readonly index: number;
  /** The IPv4 address; null if the interface has none now. */
  readonly address: Ip | null;
  /**
   * The IPv6 address, never a link-local or temporary one; null if the interface has none now. At least one of the two
   * addresses is there.
   */
  readonly address6: Ip | null;
  /** The interface's MTU; with `uplinks`, the least of their MTUs. */
  readonly mtu: number;
  /** The interfaces that carry the packets, if `iface` is `lo` or a dummy device. Read them with `uplinksOf`. */
  readonly uplinks?: readonly string[];
  /** Set while the `uplinks` are a guess, because no route to another host has confirmed them yet. */
  readonly areUplinksAssumed?: true;
  /**
   * Other interfaces with an address in the same network. Linux answers ARP for any of its addresses on any interface, so
   * packets of peers may come by them. Left out where there are none.
   */
  readonly siblings?: readonly string[];
  /** The MACs from which balancing bonds send this host's packets. Left out where there are none. */
  readonly bondMacs?: readonly Mac[];
}

export function hostAddress({ address, address6 }: HostInterface, family: Family): Ip | null {
  return family === 4 ? address : address6;
}

/** What the user said about the interface, and what is known of the cluster. */
export interface InterfaceCriteria {
  /** `--iface`: names or addresses, in order of preference. */
  readonly iface: readonly string[];
  /** `--iface-regex`, in order of preference; tried if no `--iface` matches. */
  readonly ifaceRegex: readonly string[];
  /** `--iface-can-reach`; tried last. */
  readonly canReach: Ip | null;
  /** `--public-ip`: the address announced to peers. Without an `--iface*` flag it also selects the interface. */
  readonly publicIp: Ip | null;
  /** `--public-ipv6`: the IPv6 address announced to peers; otherwise like `--public-ip`. */
  readonly publicIpv6: Ip | null;
  /** The address given to `join`; null for other commands. */
  readonly joins: Ip | null;
  /** The addresses of `init --peers`, one of which may be this host's. */
  readonly peers: readonly Ip[];
  /** The address families of the container network, in order of preference; both while the network is not known. */
  readonly families: readonly Family[];
  readonly last: LastInterface;
}

/** The interface and addresses that this host used before, which the other hosts know. Empty before the first choice. */
export interface LastInterface {
  /** The name of the interface; null if it is not known, or if the present options select one. */
  readonly iface: string | null;
  /** The addresses that this host announced to the others before, in order of preference. */
  readonly addresses: readonly Ip[];
  /** The addresses of the other hosts with leases. They may not reach this host by the interface of its default route. */
  readonly peers?: readonly Ip[];
  /** The interfaces by which the routes to other hosts last left, ignoring times without such routes. */
  readonly uplinks?: readonly string[];
  /** The address of this host at which other members saw it while its interface was missing. */
  readonly seenAt?: Ip;
}

export interface InterfaceSelection {
  readonly host: HostInterface;
  /** The addresses announced to peers; null in a family in which the interface has no address. */
  readonly publicIp: Ip | null;
  readonly publicIpv6: Ip | null;
}

/** The address at which other agents reach this host: in the preferred family if there is one, else in the other. */
export function controlAddress({ publicIp, publicIpv6 }: InterfaceSelection, preferred: Family): Ip {
  const address = preferred === 4 ? (publicIp ?? publicIpv6) : (publicIpv6 ?? publicIp);
  if (address === null) throw new TypeError('the selected interface has no address');
  return address;
}

/** This host's source address in one family, and the address that it announces to peers; null if it has none. */
export function ownAddress(
  { host, publicIp, publicIpv6 }: InterfaceSelection,
  family: Family,
): { readonly local: Ip; readonly announced: Ip } | null {
  const local = hostAddress(host, family);
  const announced = family === 4 ? publicIp : publicIpv6;
  return local && announced && { local, announced };
}

export type InterfaceSelectionResult =
  | {
      readonly ok: true;
      readonly selection: InterfaceSelection;
      /** True if the interface is a stand-in until the previously used one is back. */
      readonly isSubstitute?: true;
    }
  | { readonly ok: false; readonly refusal: UserError };

const IPV6_ONLY = '{"EnableIPv4": false, "EnableIPv6": true, "IPv6Network": "fd00:5::/48"}';

/** A matching interface. `ip` is the address by which it was found; null if the match singles out no address. */
interface Match {
  readonly iface: string;
  readonly ip: Ip | null;
}

export function selectInterface(
  criteria: InterfaceCriteria,
  network: InterfaceFacts,
): InterfaceSelectionResult {
  const result = resolve(find(criteria, network), criteria, network);
  if (result.ok || isNamed(criteria)) return result;
  const found = substitute(criteria.last, network);
  const other = found && resolve(found, criteria, network);
  return other?.ok ? { ...other, isSubstitute: true } : result;
}

/** True if an option selects the interface, so that the agent never chooses another one by itself. */
export function isNamed({ iface, ifaceRegex, canReach, publicIp, publicIpv6 }: InterfaceCriteria): boolean {
  return iface.length + ifaceRegex.length > 0 || (canReach ?? publicIp ?? publicIpv6) !== null;
}

/** Chooses the addresses on the interface that was found. */
function resolve(
  found: Match | UserError,
  criteria: InterfaceCriteria,
  network: InterfaceFacts,
): InterfaceSelectionResult {
  if ('code' in found) return { ok: false, refusal: found };
  const link = withAddresses(found.iface, network);
  if (link === undefined) return refused(`Interface ${found.iface} does not exist.`, NAME_EXISTING);
  const inVrf = inVrfText([link], network.links);
  if (inVrf !== null) return refused(inVrf, LEAVE_VRF);
  const addressIn = (family: Family): Ip | null =>
    (found.ip !== null && ipFamily(found.ip) === family
      ? found.ip
      : (knownAddress(criteria.last, network, link.name, family) ??
        usable(network, link.name, family)[0]?.ip)) ?? null;
  const address = addressIn(4);
  const address6 = addressIn(6);
  if (!criteria.families.some((family) => (family === 4 ? address : address6) !== null))
    return refused(
      `Interface ${link.name} has no usable ` +
        `${criteria.families.map((family) => `IPv${family}`).join(' or ')} ` +
        'address.',
      'Add an address to it, or select another interface with --iface.',
    );
  const carriers = isAddressHolder(link)
    ? routedCarriers(link, criteria.last, network)
    : lanCarriers(link, [address, address6], network);
  if ('code' in carriers) return { ok: false, refusal: carriers };
  const host: HostInterface = { iface: link.name, index: link.index, address, address6, ...carriers };
  const publicIpv6 = criteria.publicIpv6 ?? address6;
  return { ok: true, selection: { host, publicIp: criteria.publicIp ?? address, publicIpv6 } };
}

/** What is known of the interfaces that carry the host's packets. */
type Carriers = Omit<HostInterface, 'iface' | 'index' | 'address' | 'address6'>;

function lanCarriers(link: Link, ips: readonly (Ip | null)[], network: InterfaceFacts): Carriers {
  const siblings = inSameNetwork(link.name, ips, network);
  const bondMacs = bondMacsBelow([link.name, ...siblings], network.links);
  return {
    mtu: link.mtu,
    ...(siblings.length > 0 && { siblings }),
    ...(bondMacs.length > 0 && { bondMacs }),
  };
}

function routedCarriers(holder: Link, last: LastInterface, network: InterfaceFacts): Carriers | UserError {
  const { links } = network;
  const earlier = last.uplinks ?? [];
  // Without routes to other hosts, check whether the earlier uplinks are in a VRF: an uplink that is moved into a VRF
  // loses its routes, except those with further next hops.
  const routedBy = [network.ifacesToHosts, earlier, network.ifacesToAnywhere].find(
    (names) => names.length > 0,
  );
  const inVrf = inVrfText(
    links.filter(({ name }) => routedBy?.includes(name)),
    links,
  );
  if (inVrf !== null) return noInterface(inVrf, LEAVE_VRF);
  const uplinks = findUplinks(network, earlier);
  if (uplinks.length === 0)
    return noRoute(
      `The address of this host is on ${holder.name}, but no interface leads to other hosts.`,
      network,
    );
  const names = uplinks.map(({ name }) => name);
  const areKnown = names.every((name) => network.ifacesToHosts.includes(name) || earlier.includes(name));
  return {
    mtu: Math.min(...uplinks.map(({ mtu }) => mtu)),
    uplinks: names,
    ...(!areKnown && { areUplinksAssumed: true }),
  };
}

/**
 * The interface with this name. If that is a bridge or bond port without addresses, returns the bridge or bond instead,
 * because a port never gets any.
 */
function withAddresses(name: string, network: InterfaceFacts): Link | undefined {
  const { links } = network;
  const link = links.find((one) => one.name === name);
  const master = links.find(({ index }) => index === link?.master);
  const isBare = usableInBoth(network, name).length === 0;
  return isBare && master !== undefined ? master : link;
}

/** The names of other interfaces that have an address in the same network as one of `ips` on `iface`. */
function inSameNetwork(
  iface: string,
  ips: readonly (Ip | null)[],
  { addresses }: InterfaceFacts,
): readonly string[] {
  const networkOf = ({ ip, prefixLength }: LinkAddress): Cidr => cidrOf(ip, prefixLength);
  const networks = addresses.filter((one) => one.iface === iface && ips.includes(one.ip)).map(networkOf);
  const others = addresses.filter((one) => one.iface !== iface && networks.includes(networkOf(one)));
  return [...new Set(others.map((one) => one.iface))].sort();
}

/** The families of the container network in which the interface has no address now. */
export function missingFamilies(
  { host }: InterfaceSelection,
  families: readonly Family[],
): readonly Family[] {
  return families.filter((family) => hostAddress(host, family) === null);
}

const NAME_EXISTING = 'Select an existing interface with --iface NAME or --iface ADDRESS.';
const NAME_ROUTE =
  'Check the addresses, or use --iface to select the interface that reaches the other hosts.';

function find(criteria: InterfaceCriteria, network: InterfaceFacts): Match | UserError {
  const { iface, ifaceRegex, canReach, publicIp, publicIpv6 } = criteria;
  if (iface.length === 0 && ifaceRegex.length === 0 && canReach === null) {
    if (publicIp !== null || publicIpv6 !== null) return byPublicIps(criteria, network);
    const { last } = criteria;
    return byLast(last, network) ?? (last.peers?.length ? lastMissing(last) : byCluster(criteria, network));
  }
  for (const name of iface) {
    const match = byName(name, network);
    if (match !== null) return match;
  }
  const patterns: RegExp[] = [];
  for (const text of ifaceRegex) {
    const pattern = compileInterfacePattern(text);
    if (pattern === null)
      return userError(
        'bad-iface-regex',
        EXIT.usage,
        `--iface-regex "${text}" is not a valid regular expression.`,
        'Correct the expression.',
      );
    patterns.push(pattern);
  }
  for (const pattern of patterns) {
    const match = byPattern(pattern, network);
    if (match !== null) return match;
  }
  // The first release of tsflannel stored a detected interface as if `--iface` had named it. If no interface has that
  // name any more, it may have been renamed, so look for its earlier address.
  const wasRenamed = iface.length === 1 && iface[0] === criteria.last.iface;
  return (
    byRoute(network.routeToReach, network, criteria.last) ??
    (wasRenamed ? byLastAddress(criteria.last, network) : null) ??
    notFound(criteria, network)
  );
}

/** The interface that has this host's earlier address now, else the one with the earlier name. */
function byLast(last: LastInterface, network: InterfaceFacts): Match | null {
  const match = byLastAddress(last, network);
  if (match !== null) return match;
  return last.iface === null ? null : byName(last.iface, network);
}

function byLastAddress(last: LastInterface, network: InterfaceFacts): Match | null {
  const ifaces = byPreference(network.links).map(({ name }) => name);
  // Try the last used interface first: while an address moves to another interface, both may have it.
  const sorted = ifaces.sort((a, b) => Number(b === last.iface) - Number(a === last.iface));
  for (const family of FAMILIES) {
    const iface = sorted.find((name) => knownAddress(last, network, name, family) !== null);
    if (iface !== undefined) return { iface, ip: null };
  }
  return null;
}

/** Sorts interfaces by preference, in case several have the same address. Those in a VRF are unusable and come last. */
function byPreference(links: readonly Link[]): readonly Link[] {
  const isInVrf = (link: Link): number => Number(vrfOf(link, links) !== null);
  return links.toSorted((a, b) => isInVrf(a) - isInVrf(b));
}

/**
 * An interface to use while the last one is missing: the one at which other members see this host, or else one in the
 * network of the last address, as a replaced NIC is.
 */
function substitute(last: LastInterface, network: InterfaceFacts): Match | null {
  const candidates = network.links
    .filter(({ name, loopback }) => !loopback && name !== last.iface)
    .flatMap(({ name }) => usableInBoth(network, name));
  const isInLastNetwork = ({ ip, prefixLength, scope }: LinkAddress): boolean =>
    scope === 'global' && last.addresses.some((known) => cidrContains(cidrOf(ip, prefixLength), known));
  const found = candidates.find(({ ip }) => ip === last.seenAt) ?? candidates.find(isInLastNetwork);
  return found === undefined ? null : { iface: found.iface, ip: found.ip };
}

function lastMissing({ iface, addresses }: LastInterface): UserError {
  const name = iface === null ? 'the interface' : `interface ${iface}`;
  const [address = 'address unknown'] = addresses;
  return noInterface(
    `Waiting for ${name} (${address}), which other hosts use to reach this host, to appear.`,
    'Start the VPN or restore the interface; the agent then continues automatically. If ' +
      'it is permanently gone, select another one with --iface.',
  );
}

/**
 * The choice without flags: the interface that leads to the cluster, or the default route if nothing says where the
 * cluster is.
 */
function byCluster(criteria: InterfaceCriteria, network: InterfaceFacts): Match | UserError {
  const { joins, peers } = criteria;
  // If the address to join is this host's own, the join itself reports the mistake.
  if (joins !== null && !network.addresses.some(({ ip }) => ip === joins)) {
    const match = byRoute(network.routeToJoined, network, criteria.last);
    return match ?? noRoute(`This host has no route to ${joins}.`, network);
  }
  for (const peer of joins === null ? peers : [joins]) {
    const match = byOwnIp(peer, network);
    if (match !== null) return match;
  }
  // The first family with a default route decides, because both addresses have to be on one interface.
  for (const family of criteria.families) {
    const iface = network.defaultIfaces[family];
    if (iface !== null) return byDefaultRoute(iface, family, network);
  }
  if (network.defaultIfaces[6] !== null)
    return noInterface(
      'The container network uses IPv4, but this host has a default route only for IPv6.',
      `For an IPv6-only network, create the cluster with this network configuration (--config, or net-conf.json on Kubernetes): ${IPV6_ONLY} If the other hosts reach this one by IPv4, select the interface with --iface.`,
    );
  return noRoute('This host has no default route, and none of the --peers addresses belongs to it.', network);
}

/**
 * The interface of the default route; or `lo` or a dummy device, if that has the address from which the host
 * sends by this route.
 */
function byDefaultRoute(iface: string, family: Family, network: InterfaceFacts): Match {
  const source = family === 4 ? network.defaultSource : null;
  const bySource = source === null ? null : byHeldSource(source, iface, network);
  if (bySource !== null) return bySource;
  // An unnumbered uplink has no address to send from.
  const hasAddress = (name: string): boolean => usable(network, name, family).length > 0;
  const holder = network.links.find((link) => isAddressHolder(link) && hasAddress(link.name));
  return { iface: hasAddress(iface) || holder === undefined ? iface : holder.name, ip: null };
}

/**
 * `lo` or the dummy device that has `source`, the source address of a route by `iface`. Null if `iface`
 * itself or another NIC has that address.
 */
function byHeldSource(source: Ip, iface: string, network: InterfaceFacts): Match | null {
  const hasSource = (name: string): boolean => usableInBoth(network, name).some(({ ip }) => ip === source);
  const holder = network.links.find((link) => isAddressHolder(link) && hasSource(link.name));
  return holder === undefined || hasSource(iface) ? null : { iface: holder.name, ip: source };
}

/** The error for a missing route, which may exist only in the routing table of a VRF. */
function noRoute(text: string, network: InterfaceFacts): UserError {
  const { links } = network;
  const inVrf = inVrfText(
    links.filter(({ kind }) => kind !== 'vrf'),
    links,
  );
  return inVrf === null ? noInterface(text, NAME_ROUTE) : noInterface(`${text} ${inVrf}`, LEAVE_VRF);
}

function byPublicIps(
  { publicIp, publicIpv6 }: InterfaceCriteria,
  network: InterfaceFacts,
): Match | UserError {
  const matches: Match[] = [];
  for (const [option, ip] of [
    ['--public-ip', publicIp],
    ['--public-ipv6', publicIpv6],
  ] as const) {
    if (ip === null) continue;
    const match = byOwnIp(ip, network);
    if (match === null)
      return noInterface(
        `No interface has the address ${ip} of ${option}.`,
        'Check the address. If it is a NAT address, also select the interface with --iface.',
      );
    matches.push(match);
  }
  const [first, second] = matches;
  if (first !== undefined && (second === undefined || second.iface === first.iface)) return first;
  return noInterface(
    'The addresses of --public-ip and --public-ipv6 are on different interfaces, ' +
      `${matches.map(({ iface }) => iface).join(' and ')}.`,
    'Use addresses of the same interface, or select it with --iface.',
  );
}

function byOwnIp(ip: Ip, { links, addresses }: InterfaceFacts): Match | null {
  // No other host reaches an address such as 127.0.0.1.
  const holders = addresses.filter((one) => one.ip === ip && one.scope !== 'host').map(({ iface }) => iface);
  const link = byPreference(links).find(({ name }) => holders.includes(name));
  return link === undefined ? null : { iface: link.name, ip };
}

function byName(name: string, network: InterfaceFacts): Match | null {
  const ip = parseIp(name);
  if (ip !== undefined) return byOwnIp(ip, network);
  return network.links.some((link) => link.name === name) ? { iface: name, ip: null } : null;
}

/** Tries the pattern on all addresses first and then on the names, as flannel does. */
function byPattern(pattern: RegExp, network: InterfaceFacts): Match | null {
  const { links } = network;
  for (const link of links) {
    const address = usableInBoth(network, link.name).find(({ ip }) => pattern.test(ip));
    if (address !== undefined) return { iface: link.name, ip: address.ip };
  }
  const link = links.find(({ name }) => pattern.test(name));
  return link === undefined ? null : { iface: link.name, ip: null };
}

/** The interface that a route lookup leads to. Null if there is no route, or the address is this host's own. */
function byRoute(answer: RouteAnswer | null, network: InterfaceFacts, last: LastInterface): Match | null {
  if (answer === null || answer.type !== 'unicast' || answer.iface === null) return null;
  const { iface, src } = answer;
  const held = src === null ? null : byHeldSource(src, iface, network);
  if (held !== null) return held;
  // Prefer the address that peers know to the kernel's source address, which changes when an address is re-added.
  if (src !== null && knownAddress(last, network, iface, ipFamily(src)) !== null) return { iface, ip: null };
  // For IPv6 the kernel may choose a temporary or virtual address, which must not be announced to peers.
  const isLasting =
    src !== null && usable(network, iface, ipFamily(src)).some((one) => one.ip === src && !looksVirtual(one));
  return { iface, ip: isLasting || (src !== null && ipFamily(src) === 4) ? src : null };
}

function notFound(criteria: InterfaceCriteria, network: InterfaceFacts): UserError {
  const asked = [
    ...criteria.iface.map((name) => `--iface ${name}`),
    ...criteria.ifaceRegex.map((text) => `--iface-regex ${text}`),
    ...(criteria.canReach === null ? [] : [`--iface-can-reach ${criteria.canReach}`]),
  ];
  const existing = network.links
    .filter(({ name, loopback }) => !loopback || usableInBoth(network, name).length > 0)
    .map(({ name }) => {
      const ips = usableInBoth(network, name).map(({ ip }) => ip);
      return `${name} (${ips.join(', ') || 'no address'})`;
    });
  return noInterface(
    `No interface matches ${asked.join(' or ')}; available: ${existing.join(', ') || 'none'}.`,
    NAME_EXISTING,
  );
}

function noInterface(text: string, fix: string): UserError {
  return userError('no-interface', EXIT.usage, text, fix);
}

function refused(text: string, fix: string): InterfaceSelectionResult {
  return { ok: false, refusal: noInterface(text, fix) };
}
