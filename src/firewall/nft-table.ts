/**
 * Our nftables table in one address family, as text in the spelling in which nft prints it back, so that wanted and
 * found can be compared. Pure. docs/firewall.md says what each chain is for. An accept of ours is not final: whatever
 * else drops a packet on this host, before or after, still drops it; a drop of ours is.
 */
import { type Cidr, cidrBase, cidrFamily, cidrLength, netmask } from '../net/cidr.ts';
import { compareIp, type Family, ipToBytes } from '../net/ip.ts';
import { macToBytes } from '../net/mac.ts';
import {
  containerSubnets,
  type FirewallConfig,
  type FirewallFamily,
  formerSubnets,
  memberAddresses,
  type PeerSource,
  tunnelDevice,
  uplinks,
} from './firewall.ts';
import { bridgeGuard, FILTER_PRIORITY, type Guard, NFT_TABLE, ROUTER_GUARD } from './guard.ts';
import { anyOf, baseChain, block, FAMILY_WORDS, nameBytes, type SetLookup } from './nft-text.ts';

/** The priority at which forged sources are dropped: after defragmentation, before any other chain sees the packet. */
const SOURCES_PRIORITY = 'raw - 10';
/** The priority at which we set marks: after others, whose marks may replace all bits, and before routing. */
const MARKS_PRIORITY = 'mangle + 10';
/**
 * The priority of our NAT chain: before Docker's masquerade, in iptables and in nftables. The first NAT rule that matches a
 * connection decides.
 */
const NAT_PRIORITY = 'srcnat - 1';

/** IP and TCP headers: what a packet holds beside its TCP segment. */
const TCP_HEADERS_BYTES = { 4: 40, 6: 60 } as const;
const MULTICAST = { 4: '224.0.0.0/4', 6: 'ff00::/8' } as const;
const ECHO_REQUEST = { 4: 'icmp type echo-request', 6: 'icmpv6 type echo-request' } as const;
const NEIGHBOUR_DISCOVERY =
  'icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert } accept';

/** A value for some bits of a packet's mark. */
export interface Mark {
  readonly value: number;
  readonly mask: number;
}

/** The parts of the table that depend on the engine, and on whether we turned forwarding on. */
export interface TableNeeds extends Guard {
  /** Whether new connections of outsiders to the lease are dropped. */
  readonly guardLease: boolean;
  /** The mark by which the engine accepts packets; null if it was told of none. */
  readonly acceptMark: Mark | null;
}

/** The configuration, and the words of nft for one address family, from which each part of the table is written. */
interface Words {
  readonly config: FirewallConfig;
  readonly family: FirewallFamily;
  readonly f: Family;
  /** `ip` or `ip6`. */
  readonly ip: string;
  readonly uplinks: readonly string[];
  /** The subnets that hosts still hold of an earlier `Network`. */
  readonly former: readonly Cidr[];
}

/** The whole table, as `nft list table` prints it. */
export function nftRuleset(config: FirewallConfig, family: FirewallFamily, needs: TableNeeds): string {
  const f = cidrFamily(family.network);
  const words: Words = {
    config,
    family,
    f,
    ip: FAMILY_WORDS[f].ip,
    uplinks: uplinks(config, family),
    former: formerSubnets(config, family),
  };
  const lookups = sourceLookups(config, f);
  const blocks = [
    set('members', FAMILY_WORDS[f].type, [], memberAddresses(family)),
    ...lookups.map((lookup) => lookup.set),
    ...clampSets(words),
    ...optionalSets(words),
    preroutingChain(words, lookups),
    ...marksChain(words, needs.acceptMark),
    ...inputChain(words),
    ...clampChain(words),
    ...forwardChain(words, needs),
    postroutingChain(words),
    ...clearTextChain(words),
  ];
  return `table ${words.ip} ${NFT_TABLE} {\n${blocks.join('\n')}}\n`;
}

/** The interfaces and MACs that packets of each peer's subnet may come from. Each prefix length has a set of its own, for
 *  a set of ranges costs a packet much more; there is one length, unless the network was configured anew. */
export function sourceLookups(config: FirewallConfig, f: Family): readonly SetLookup[] {
  const subnets = config.peers.map(({ subnet }) => subnet);
  const ours = subnets.filter((subnet) => cidrFamily(subnet) === f);
  const lengths = [...new Set(ours.map(cidrLength))].sort((a, b) => a - b);
  return lengths.flatMap((length) =>
    [true, false].flatMap((hasMac) => sourceLookup(config, f, length, hasMac) ?? []),
  );
}

function sourceLookup(config: FirewallConfig, f: Family, length: number, hasMac: boolean): SetLookup | null {
  const ways = config.peers.filter(
    ({ mac, subnet }) =>
      cidrFamily(subnet) === f && cidrLength(subnet) === length && (mac !== null) === hasMac,
  );
  if (ways.length === 0) return null;
  const name = `sources${hasMac ? '' : '-of-any-mac'}-${length}`;
  const [type, key] = hasMac ? ['ifname . ether_addr', 'iifname . ether saddr'] : ['ifname', 'iifname'];
  const elements = ways
    .map((way) => ({ way, number: sourceNumber(way) }))
    .sort((a, b) => Buffer.compare(a.number, b.number))
    .map(({ way: { iface, mac, subnet } }) =>
      [`"${iface}"`, ...(mac === null ? [] : [mac]), cidrBase(subnet)].join(' . '),
    );
  return {
    set: set(name, `${type} . ${FAMILY_WORDS[f].type}`, [], [...new Set(elements)]),
    rule: `${key} . ${FAMILY_WORDS[f].ip} saddr & ${netmask(f, length)} @${name} accept`,
  };
}

/** Drops packets with a forged source. Every packet of a container passes here, on both hosts, so the accepts come first,
 *  the cheapest in front. The routes are asked last: they know who is behind an interface that is no uplink. */
function preroutingChain(words: Words, lookups: readonly SetLookup[]): string {
  const { family, ip, f, uplinks } = words;
  const { subnet, bridge } = family;
  const clearText = clearTextDrops(words);
  const hasBridge = bridge !== undefined && !uplinks.includes(bridge);
  return baseChain('prerouting', 'filter', 'prerouting', SOURCES_PRIORITY, [
    ...(hasBridge ? [`${ip} saddr ${subnet} iifname "${bridge}" accept`] : []),
    ...clearText.fromMembers,
    `${outsideNetwork(words, 'saddr')} accept`,
    ...lookups.map(({ rule }) => rule),
    ...(f === 6 ? [NEIGHBOUR_DISCOVERY] : []),
    `iifname ${anyOf(uplinks)} drop`,
    ...clearText.fromPeers,
    'fib saddr . iif oif missing drop',
  ]);
}

/** Sets the mark that the engine accepts on packets of members to the lease. */
function marksChain(words: Words, acceptMark: Mark | null): readonly string[] {
  const { family, ip, uplinks } = words;
  if (acceptMark === null) return [];
  const rules = containerSubnets(family).flatMap((subnet) =>
    [...networkParts(words), '@members'].map(
      (from) => `${ip} daddr ${subnet} ${ip} saddr ${from} iifname ${anyOf(uplinks)} ${setMark(acceptMark)}`,
    ),
  );
  return [baseChain('marks', 'filter', 'prerouting', MARKS_PRIORITY, rules)];
}

/** Drops vxlan packets of strangers, and marks probes by the path they came by, so that the kernel's answer takes the same.
 *  The VNI is compared as well as the port: another vxlan network of this host may share the port. */
function inputChain({ config, family, ip, f, uplinks }: Words): readonly string[] {
  const { network, base, draining = [], vxlan } = family;
  const rules: string[] = [];
  if (vxlan !== null) {
    const { vni, port } = vxlan;
    rules.push(`udp dport ${port} @th,96,24 0x${vni.toString(16)} ${ip} saddr != @members drop`);
  }
  if (config.probes !== null) {
    const { directMark, tunnelMark, mask } = config.probes;
    const tunnel = tunnelDevice(family);
    const links = anyOf(uplinks.filter((iface) => iface !== tunnel));
    for (const address of [base, ...draining.map(cidrBase)]) {
      const probe = `${ip} daddr ${address} ${ip} saddr ${network} ${ECHO_REQUEST[f]}`;
      rules.push(`${probe} iifname ${links} ${setMark({ value: directMark, mask })}`);
      if (tunnel !== null) rules.push(`${probe} iifname "${tunnel}" ${setMark({ value: tunnelMark, mask })}`);
    }
  }
  return rules.length === 0 ? [] : [baseChain('input', 'filter', 'input', FILTER_PRIORITY, rules)];
}

function clampsByMtu({ config, f }: Words): ReadonlyMap<number, readonly Cidr[]> {
  const byMtu = new Map<number, Cidr[]>();
  for (const { subnet, mtu } of config.clamps) {
    if (cidrFamily(subnet) !== f) continue;
    const subnets = byMtu.get(mtu) ?? [];
    byMtu.set(mtu, [...subnets, subnet]);
  }
  return new Map([...byMtu].sort(([a], [b]) => a - b));
}

function clampSets(words: Words): readonly string[] {
  return [...clampsByMtu(words)].map(([mtu, subnets]) =>
    set(`mtu-${mtu}`, FAMILY_WORDS[words.f].type, ['interval'], sortedCidrs(subnets)),
  );
}

/** Lowers the segment size that both ends of a connection announce to what its path takes; the kernel never raises it.
 *  Only SYNs cost a lookup. */
function clampChain(words: Words): readonly string[] {
  const rules = [...clampsByMtu(words).keys()].flatMap((mtu) =>
    ['daddr', 'saddr'].map(
      (side) =>
        `tcp flags syn / syn,rst ${words.ip} ${side} @mtu-${mtu} tcp option maxseg size set ${mtu - TCP_HEADERS_BYTES[words.f]}`,
    ),
  );
  return rules.length === 0 ? [] : [baseChain('clamp', 'filter', 'forward', 'mangle', rules)];
}

/** Keeps outsiders out. Published ports stay open: their packets were addressed to the host and not to the lease. */
function forwardChain(
  words: Words,
  { guardLease, openBridges, guardsRouting }: TableNeeds,
): readonly string[] {
  const { family, ip } = words;
  const outsider = outsideNetwork(words, 'saddr');
  const rules = [
    ...(guardLease ? containerSubnets(family) : []).map(
      (subnet) => `${outsider} ct state new ct original ${ip} daddr ${subnet} ${ip} saddr != @members drop`,
    ),
    ...bridgeGuard(openBridges, `${outsider} ${ip} saddr != @members `),
    ...(guardsRouting ? ROUTER_GUARD : []),
  ];
  return rules.length === 0 ? [] : [baseChain('forward', 'filter', 'forward', FILTER_PRIORITY, rules)];
}

function postroutingChain(words: Words): string {
  const { config, family, ip, f } = words;
  const parts = networkParts(words);
  const { network, subnet } = family;
  const random = config.randomFully ? ' fully-random' : '';
  // Source NAT to the base address, for programs of the host that are bound to another of its addresses, which WireGuard
  // would not let through. Routes give this source to all others.
  const fromBase = `fib saddr type local ${ip} saddr != ${network} ${ip} daddr ${network} ${ip} daddr != ${subnet} snat to ${cidrBase(subnet)}${random}`;
  const masquerade = (from: string): string =>
    `${ip} saddr ${from} ${ip} daddr != ${network} ${ip} daddr != ${MULTICAST[f]} masquerade${random}`;
  return baseChain('postrouting', 'nat', 'postrouting', NAT_PRIORITY, [
    // A container that reaches itself through a port it published needs Docker's masquerade.
    ...containerSubnets(family).map((own) => `${ip} saddr ${own} ${ip} daddr ${own} return`),
    // A source NAT to the same address changes nothing, but no masquerade of others is asked after it.
    `${ip} saddr ${network} ${ip} daddr ${network} snat ${ip} prefix to ${ip} saddr map { ${network} : ${network} }`,
    ...parts.flatMap((from) =>
      parts
        .filter((to) => from !== network || to !== network)
        .map((to) => `${ip} saddr ${from} ${ip} daddr ${to} snat to ${ip} saddr`),
    ),
    ...(config.ipMasq || family.wireguard !== undefined ? [fromBase] : []),
    ...(config.ipMasq ? parts.map(masquerade) : []),
  ]);
}

function optionalSets({ family: { wireguard }, f, former }: Words): readonly string[] {
  return [
    ...(wireguard ? [set('direct-peers', FAMILY_WORDS[f].type, [], wireguard.directPeers)] : []),
    ...(former.length > 0
      ? [set('former-subnets', FAMILY_WORDS[f].type, ['interval'], sortedCidrs(former))]
      : []),
  ];
}

/** The expressions that together match the container network. */
function networkParts({ family, former }: Words): readonly string[] {
  return [family.network, ...(former.length > 0 ? ['@former-subnets'] : [])];
}

function outsideNetwork(words: Words, side: 'saddr' | 'daddr'): string {
  return networkParts(words)
    .map((part) => `${words.ip} ${side} != ${part}`)
    .join(' ');
}

/**
 * The drops of an encrypted network for packets that come in past the tunnel. Anybody on the wire can forge the address of
 * a member, which the forward rules accept. And a foreign route would make any interface the right one for a peer's subnet.
 */
function clearTextDrops({
  family,
  ip,
}: Words): Readonly<Record<'fromMembers' | 'fromPeers', readonly string[]>> {
  if (family.wireguard === undefined) return { fromMembers: [], fromPeers: [] };
  const own = containerSubnets(family);
  return {
    fromMembers: own.map(
      (subnet) =>
        `${ip} daddr ${subnet} ${ip} saddr @members ${ip} saddr != @direct-peers iifname != "lo" drop`,
    ),
    fromPeers: [`${own.map((subnet) => `${ip} saddr != ${subnet}`).join(' ')} drop`],
  };
}

/**
 * Drops packets for other hosts that would leave in clear text. Our routes never lead them that way, but a route of
 * somebody else may, and so does the default route when ours are flushed while no agent runs.
 */
function clearTextChain(words: Words): readonly string[] {
  const { family, ip } = words;
  const { wireguard } = family;
  if (wireguard === undefined) return [];
  return [
    baseChain('clear-text', 'filter', 'postrouting', FILTER_PRIORITY, [
      `${outsideNetwork(words, 'daddr')} accept`,
      `oifname "${wireguard.device}" accept`,
      ...containerSubnets(family).map((own) => `${ip} daddr ${own} accept`),
      `rt ${ip} nexthop @direct-peers accept`,
      'drop',
    ]),
  ];
}

function setMark({ value, mask }: Mark): string {
  // nft leaves out of the first mask the bits that are set in any case.
  const keep = (~mask | value) >>> 0;
  const kept = keep === 0xffff_ffff ? 'meta mark' : `meta mark & ${hex(keep)}`;
  return `meta mark set ${kept} | ${hex(value)}`;
}

function hex(value: number): string {
  return `0x${(value >>> 0).toString(16).padStart(8, '0')}`;
}

function sourceNumber({ iface, mac, subnet }: PeerSource): Buffer {
  const parts = [nameBytes(iface), ...(mac === null ? [] : [macToBytes(mac)]), ipToBytes(cidrBase(subnet))];
  return Buffer.concat(parts).reverse();
}

function sortedCidrs(cidrs: readonly Cidr[]): readonly Cidr[] {
  return [...new Set(cidrs)].sort((a, b) => compareIp(cidrBase(a), cidrBase(b)));
}

/** A set with a fixed size, which makes lookups faster: its hash table need not grow. nft prints no elements of an empty
 *  set. */
function set(name: string, type: string, flags: readonly string[], elements: readonly string[]): string {
  return block(`set ${name}`, [
    `type ${type}`,
    ...(flags.length > 0 || elements.length === 0 ? [] : [`size ${elements.length}`]),
    ...(flags.length === 0 ? [] : [`flags ${flags.join(', ')}`]),
    ...(elements.length === 0 ? [] : [`elements = { ${elements.join(', ')} }`]),
  ]);
}
