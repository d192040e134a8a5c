/**
 * Decodes the messages that we read: links, addresses, routes, rules and neighbours. Each decoder reads only the
 * attributes that it names, and throws if one does not have the form that we know. Interfaces are indexes here; the
 * caller knows their names.
 */

import { type Cidr, cidrOf } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipFromBytes, toIp } from '../../lib/net/ip.ts';
import type { Link, LinkAddress, VxlanParameters } from '../../lib/net/link.ts';
import { MAC_BYTES, type Mac, macFromBytes } from '../../lib/net/mac.ts';
import { TRANSIT_DEVICE } from '../desired-state.ts';
import type { ActualRule } from '../kernel.ts';
import { type Attributes, attributeEnd, attributes, attributeType, someAttributes, textOf } from './codec.ts';
import {
  AF,
  BOND_MODE,
  FR_ACT,
  FRA,
  IFA,
  IFA_F,
  IFF,
  IFLA,
  IFLA_BOND,
  IFLA_INFO,
  IFLA_VXLAN,
  NDA,
  NUD_ANSWERED,
  RT_SCOPE,
  RTA,
  RTAX,
} from './constants.ts';
import { getU8, getU16be, getU32, readU16, readU32 } from './structs.ts';

export const LINK_BYTES = 16;
export const ADDRESS_BYTES = 8;
export const ROUTE_BYTES = 12;
export const NEIGHBOUR_BYTES = 12;
export const RULE_BYTES = 12;
const NEXT_HOP_BYTES = 8;

/** The kinds of interfaces that send their frames through the one named by IFLA_LINK. */
const STACKED_KINDS: readonly (string | null)[] = ['vlan', 'macvlan', 'ipvlan'];

/**
 * The attributes of a link that are decoded. A link has about forty, and each container's start has all links
 * listed several times.
 */
const LINK_ATTRIBUTES: ReadonlySet<number> = new Set([
  IFLA.address,
  IFLA.ifalias,
  IFLA.ifname,
  IFLA.link,
  IFLA.linkinfo,
  IFLA.linkNamespace,
  IFLA.master,
  IFLA.mtu,
]);

export function decodeLink(data: Buffer): Link {
  const flags = u32(data, 8);
  const found = someAttributes(data, LINK_BYTES, LINK_ATTRIBUTES);
  const info = nested(found, IFLA.linkinfo);
  const kind = text(info, IFLA_INFO.kind);
  const mac = found.get(IFLA.address);
  const hasParent = STACKED_KINDS.includes(kind) && !found.has(IFLA.linkNamespace);
  const parent = hasParent ? number(found, IFLA.link) : null;
  const bondMode = kind === 'bond' ? byte(nested(info, IFLA_INFO.data), IFLA_BOND.mode) : null;
  return {
    index: u32(data, 4),
    name: text(found, IFLA.ifname) ?? '',
    kind,
    alias: text(found, IFLA.ifalias),
    mac: mac?.length === 6 ? macFromBytes(mac) : null,
    mtu: number(found, IFLA.mtu) ?? 0,
    up: (flags & IFF.up) !== 0,
    ...((flags & (IFF.up | IFF.lowerUp)) === IFF.up && { lacksCarrier: true }),
    loopback: (flags & IFF.loopback) !== 0,
    master: number(found, IFLA.master),
    ...(parent !== null && { parent }),
    ...((bondMode === BOND_MODE.balanceTlb || bondMode === BOND_MODE.balanceAlb) && {
      isBalancingBond: true,
    }),
    vxlan: kind === 'vxlan' ? vxlanParameters(nested(info, IFLA_INFO.data)) : null,
  };
}

function vxlanParameters(found: Attributes): VxlanParameters {
  const foreign =
    [IFLA_VXLAN.group, IFLA_VXLAN.group6, IFLA_VXLAN.gpe].some((type) => found.has(type)) ||
    byte(found, IFLA_VXLAN.collectMetadata) === 1;
  const port = found.get(IFLA_VXLAN.port);
  return {
    vni: number(found, IFLA_VXLAN.id) ?? 0,
    port: port === undefined ? 0 : getU16be(port),
    local: address(found, IFLA_VXLAN.local) ?? address(found, IFLA_VXLAN.local6),
    learning: byte(found, IFLA_VXLAN.learning) === 1,
    gbp: found.has(IFLA_VXLAN.gbp),
    lower: number(found, IFLA_VXLAN.link) || null,
    plain: !foreign,
  };
}

export interface IndexedAddress extends Omit<LinkAddress, 'iface'> {
  readonly index: number;
}

/** Decodes an address message; null for families other than IPv4 and IPv6. */
export function decodeAddress(data: Buffer): IndexedAddress | null {
  const found = attributes(data, ADDRESS_BYTES);
  // On a point-to-point link IFA_ADDRESS is the address of the other end.
  const ip = address(found, IFA.local) ?? address(found, IFA.address);
  if (ip === null || !isInternet(data)) return null;
  const scope = u8(data, 3);
  const flags = number(found, IFA.flags) ?? u8(data, 2);
  return {
    index: u32(data, 4),
    ip,
    prefixLength: u8(data, 1),
    label: text(found, IFA.label),
    metric: number(found, IFA.metric) ?? 0,
    scope: scope === RT_SCOPE.host ? 'host' : scope === RT_SCOPE.link ? 'link' : 'global',
    permanent: (flags & IFA_F.permanent) !== 0,
    deprecated: (flags & IFA_F.deprecated) !== 0,
    temporary: (flags & IFA_F.temporary) !== 0,
    tentative: isTentative(flags),
  };
}

/**
 * Whether an address cannot be used yet, or not at all, because of duplicate address detection. An optimistic address
 * can be used while the detection runs.
 */
function isTentative(flags: number): boolean {
  const isBeingChecked = (flags & IFA_F.tentative) !== 0 && (flags & IFA_F.optimistic) === 0;
  return isBeingChecked || (flags & IFA_F.dadFailed) !== 0;
}

export interface NextHopMessage {
  readonly gateway: Ip | null;
  readonly index: number;
}

export interface RouteMessage {
  readonly family: Family;
  readonly table: number;
  readonly protocol: number;
  readonly type: number;
  readonly flags: number;
  readonly dst: Cidr;
  readonly tos: number;
  readonly gateway: Ip | null;
  readonly index: number | null;
  /** The next hops of a route that has several, and so has neither `gateway` nor `index`. */
  readonly nextHops?: readonly NextHopMessage[];
  readonly src: Ip | null;
  readonly metric: number;
  readonly mtu: number | null;
  readonly isMtuLocked?: true;
  /** False for a route with several next hops, other metrics than the MTU, or an expiry. */
  readonly plain: boolean;
}

/**
 * Decodes a route message; null for families other than IPv4 and IPv6. This is written for speed: ten thousand routes pass
 * through here at a start.
 */
export function decodeRoute(data: Buffer): RouteMessage | null {
  if (!isInternet(data)) return null;
  const family = u8(data, 0) === AF.inet ? 4 : 6;
  let dst = family === 4 ? ANY_IPV4 : ANY_IPV6;
  let gateway: Ip | null = null;
  let src: Ip | null = null;
  let index: number | null = null;
  let nextHops: readonly NextHopMessage[] | null = null;
  let mtu: number | null = null;
  let isMtuLocked = false;
  let metric = 0;
  let table = u8(data, 4);
  // A route that matches on a source prefix is unlike ours, and so not `plain`.
  let plain = u8(data, 2) === 0;
  for (let at = ROUTE_BYTES; at < data.length;) {
    const end = attributeEnd(data, at);
    const start = at + 4;
    switch (attributeType(data, at)) {
      case RTA.dst:
        dst = ipFromBytes(data, start, end);
        break;
      case RTA.gateway:
        gateway = ipFromBytes(data, start, end);
        break;
      case RTA.prefsrc:
        src = ipFromBytes(data, start, end);
        break;
      case RTA.oif:
        index = u32From(data, start, end);
        break;
      case RTA.priority:
        metric = u32From(data, start, end);
        break;
      case RTA.table:
        table = u32From(data, start, end);
        break;
      case RTA.metrics: {
        const metrics = attributes(data.subarray(start, end));
        mtu = number(metrics, RTAX.mtu);
        isMtuLocked = number(metrics, RTAX.lock) === 1 << RTAX.mtu;
        plain &&= metrics.size === Number(mtu !== null) + Number(isMtuLocked);
        break;
      }
      case RTA.cacheInfo:
        // Routes from router advertisements have an expiry time, which ours never have. 0 means no expiry.
        plain &&= u32(data, start + 8) === 0;
        break;
      case RTA.multipath:
        nextHops = decodeNextHops(data.subarray(start, end));
        plain = false;
        break;
      case RTA.via:
        gateway = viaGateway(data.subarray(start, end));
        plain = false;
        break;
      case RTA.encap:
      case RTA.nhId:
        plain = false;
        break;
      default:
    }
    at = (end + 3) & ~3;
  }
  return {
    family,
    table,
    protocol: u8(data, 5),
    type: u8(data, 7),
    flags: u32(data, 8),
    dst: cidrOf(dst, u8(data, 1)),
    tos: u8(data, 3),
    gateway,
    index,
    ...(nextHops !== null && { nextHops }),
    src,
    metric,
    mtu,
    ...(isMtuLocked && { isMtuLocked }),
    plain,
  };
}

/** Decodes a list of `struct rtnexthop`. Like an attribute, each begins with its length. */
function decodeNextHops(data: Buffer): readonly NextHopMessage[] {
  const hops: NextHopMessage[] = [];
  for (let at = 0; at < data.length;) {
    const end = attributeEnd(data, at);
    const hop = data.subarray(at, end);
    const found = attributes(hop, NEXT_HOP_BYTES);
    const via = found.get(RTA.via);
    hops.push({ index: u32(hop, 4), gateway: via ? viaGateway(via) : address(found, RTA.gateway) });
    at = (end + 3) & ~3;
  }
  return hops;
}

/** The address in a `struct rtvia`: the gateway of an IPv4 route that is an IPv6 address, as with unnumbered BGP. */
function viaGateway(data: Buffer): Ip {
  return ipFromBytes(data, 2, data.length);
}

const ANY_IPV4 = toIp('0.0.0.0');
const ANY_IPV6 = toIp('::');

/** Decodes a rule message; null for families other than IPv4 and IPv6. */
export function decodeRule(data: Buffer): ActualRule | null {
  if (!isInternet(data)) return null;
  const found = attributes(data, RULE_BYTES);
  const from = address(found, FRA.src);
  const to = address(found, FRA.dst);
  const iif = text(found, FRA.iifName);
  const action = ruleAction(u8(data, 7), found);
  const hasTos = u8(data, 3) !== 0;
  const unlikeOurs: Partial<ActualRule> = {
    ...(from !== null && { from: cidrOf(from, u8(data, 2)) }),
    ...((u32(data, 8) & FIB_RULE_INVERT) !== 0 && { isInverted: true }),
    ...((hasTos || OTHER_SELECTORS.some((type) => found.has(type))) && { hasOtherSelectors: true }),
    ...(found.has(FRA.l3mdev) && { isForVrfs: true }),
    ...(action !== undefined && { action }),
  };
  return {
    family: u8(data, 0) === AF.inet ? 4 : 6,
    priority: number(found, FRA.priority) ?? 0,
    to: to && cidrOf(to, u8(data, 1)),
    ...(iif !== null && { iif }),
    mark: number(found, FRA.mark) ?? 0,
    mask: number(found, FRA.mask) ?? 0,
    table: number(found, FRA.table) ?? u8(data, 4),
    protocol: byte(found, FRA.protocol) ?? 0,
    plain: (iif === null || iif === TRANSIT_DEVICE) && Object.keys(unlikeOurs).length === 0,
    ...unlikeOurs,
  };
}

function ruleAction(type: number, found: Attributes): ActualRule['action'] {
  if (type === FR_ACT.blackhole || type === FR_ACT.unreachable || type === FR_ACT.prohibit) return 'drop';
  const suppressedLength = number(found, FRA.suppressPrefixLength) ?? NO_PREFIX;
  const suppresses = suppressedLength !== NO_PREFIX || found.has(FRA.suppressInterfaceGroup);
  return type === FR_ACT.toTable && !suppresses ? undefined : 'other';
}

const FIB_RULE_INVERT = 0x2;
const NO_PREFIX = 0xffff_ffff;
const OTHER_SELECTORS = [
  FRA.tunnel,
  FRA.oifName,
  FRA.l3mdev,
  FRA.uidRange,
  FRA.ipProtocol,
  FRA.sourcePort,
  FRA.destinationPort,
  FRA.dscp,
  FRA.flowLabel,
];

/** An ARP, NDP or FDB entry. */
export interface NeighbourMessage {
  readonly family: number;
  readonly index: number;
  readonly state: number;
  readonly flags: number;
  readonly ip: Ip | null;
  readonly mac: Mac | null;
  /** False for an FDB entry that names more than an address: another port, VNI, VLAN or interface. */
  readonly plain: boolean;
}

/**
 * Decodes a neighbour message. Like `decodeRoute`, this is written for speed: each pass of the reconciler
 * reads two entries for every peer.
 */
export function decodeNeighbour(data: Buffer): NeighbourMessage {
  let ip: Ip | null = null;
  let mac: Mac | null = null;
  let plain = true;
  for (let at = NEIGHBOUR_BYTES; at < data.length;) {
    const end = attributeEnd(data, at);
    const start = at + 4;
    const type = attributeType(data, at);
    if (type === NDA.dst) ip = ipFromBytes(data, start, end);
    else if (type === NDA.lladdr && end - start === MAC_BYTES) mac = macFromBytes(data, start, end);
    else if (FDB_OPTIONS.includes(type)) plain = false;
    at = (end + 3) & ~3;
  }
  return {
    family: u8(data, 0),
    index: u32(data, 4),
    state: readU16.call(data, 8),
    flags: u8(data, 10),
    ip,
    mac,
    plain,
  };
}

const FDB_OPTIONS: readonly number[] = [NDA.port, NDA.vni, NDA.vlan, NDA.ifindex];

export interface ResolvedNeighbour {
  readonly ip: Ip;
  readonly mac: Mac;
}

/** The address and MAC of a neighbour; null unless it has answered ARP or NDP. */
export function resolvedNeighbour({ ip, mac, state }: NeighbourMessage): ResolvedNeighbour | null {
  return ip === null || mac === null || (state & NUD_ANSWERED) === 0 ? null : { ip, mac };
}

function isInternet(data: Buffer): boolean {
  const family = u8(data, 0);
  return family === AF.inet || family === AF.inet6;
}

function u8(data: Buffer, offset: number): number {
  return data.readUInt8(offset);
}

function u32(data: Buffer, offset: number): number {
  return readU32.call(data, offset);
}

function u32From(data: Buffer, start: number, end: number): number {
  if (end - start !== 4) throw new RangeError(`not a number: ${end - start} bytes`);
  return u32(data, start);
}

function nested(found: Attributes, type: number): Attributes {
  return attributes(found.get(type) ?? NO_DATA);
}

const NO_DATA = Buffer.alloc(0);

function text(found: Attributes, type: number): string | null {
  const data = found.get(type);
  return data === undefined ? null : textOf(data);
}

function number(found: Attributes, type: number): number | null {
  const data = found.get(type);
  return data === undefined ? null : getU32(data);
}

function byte(found: Attributes, type: number): number | null {
  const data = found.get(type);
  return data === undefined ? null : getU8(data);
}

function address(found: Attributes, type: number): Ip | null {
  const data = found.get(type);
  return data === undefined ? null : ipFromBytes(data);
}
