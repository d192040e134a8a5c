/**
 * Turns an operation of the data plane into the netlink messages that carry it out. Pure; interface names are turned
 * into indexes by a function of the caller.
 */

import { cidrBase, cidrFamily, cidrLength } from '../../../lib/net/cidr.ts';
import { type Ip, ipFamily, ipToBytes, ipv4Number } from '../../../lib/net/ip.ts';
import { type Mac, macToBytes } from '../../../lib/net/mac.ts';
import { type Device, isWireguard, type Route, type Rule, type VxlanDevice } from '../../desired-state.ts';
import type { ActualRoute, Op } from '../../kernel.ts';
import { LOOPBACK_LABEL, LOOPBACK_METRIC, ROUTE_PROTOCOL } from '../../ownership.ts';
import { ADDRESS_FAMILY } from '../../syscalls/socket.ts';
import type { MessageWriter, Request } from '../codec.ts';
import {
  AF,
  FR_ACT,
  FRA,
  IFA,
  IFA_F,
  IFF,
  IFLA,
  IFLA_INFO,
  IFLA_VXLAN,
  NDA,
  NLM_F,
  NTF,
  NUD,
  RT_SCOPE,
  RT_TABLE,
  RTA,
  RTAX,
  RTM,
  RTN,
  RTNH_F,
} from '../constants.ts';

const SET = NLM_F.create | NLM_F.replace;
const ADD = NLM_F.create | NLM_F.exclusive;

/** The messages of an operation; null if its interface does not exist. */
export function requestsOf(
  op: Op,
  indexOf: (iface: string) => number | undefined,
): readonly Request[] | null {
  const on = (iface: string, body: (index: number) => Request): readonly Request[] | null => {
    const index = indexOf(iface);
    return index === undefined ? null : [body(index)];
  };
  const onItsInterface = (
    { iface }: Pick<Route, 'iface'>,
    body: (index: number | null) => Request,
  ): readonly Request[] | null => (iface === null ? [body(null)] : on(iface, body));
  switch (op.kind) {
    case 'wireguard-set':
    case 'wireguard-peer-set':
    case 'wireguard-endpoint-set':
    case 'wireguard-peer-delete':
      return []; // wireguard.ts sends these by generic netlink
    case 'device-create':
      return [createDevice(op.device), setUpDevice(op.device, op.alias, false)];
    case 'device-change':
      return [
        ...(isWireguard(op.device) ? [] : [changeVxlan(op.device)]),
        setUpDevice(op.device, op.alias, op.setMac),
      ];
    case 'device-delete':
      return [linkRequest(RTM.delLink, 0, op.name, 0)];
    case 'address-add': {
      const { iface, address } = op.address;
      return on(iface, (index) => addAddress(index, cidrBase(address), cidrLength(address), op.marked));
    }
    case 'address-delete': {
      const { iface, ip, prefixLength, label } = op.address;
      return on(iface, (index) => deleteAddress(index, ip, prefixLength, label));
    }
    case 'neighbour-set':
      return on(op.neighbour.iface, (index) => arpEntry(index, op.neighbour.ip, op.neighbour.mac));
    case 'neighbour-delete':
      return on(op.neighbour.iface, (index) => arpEntry(index, op.neighbour.ip, null));
    case 'fdb-set':
      return on(op.entry.iface, (index) => fdbEntry(index, op.entry.mac, op.entry.dst));
    case 'fdb-delete':
      return on(op.entry.iface, (index) => fdbEntry(index, op.entry.mac, null));
    case 'route-add':
      return onItsInterface(op.route, (index) => setRoute(op.route, index, ADD));
    case 'route-replace':
      return onItsInterface(op.route, (index) => setRoute(op.route, index, SET));
    case 'route-delete':
      return onItsInterface(op.route, (index) => deleteRoute(op.route, index));
    case 'rule-add':
      return [{ type: RTM.newRule, flags: ADD, write: ruleBody(op.rule) }];
    case 'rule-delete':
      return [{ type: RTM.delRule, flags: 0, write: ruleBody(op.rule) }];
    case 'broadcast-delete':
      return on(op.broadcast.iface, (index) => deleteBroadcast(op.broadcast.ip, index));
  }
}

/**
 * The request that creates a device. The device starts down and without an alias, because the kernel accepts no alias
 * in this message; `setUpDevice` then sets both.
 */
function createDevice(device: Device): Request {
  return linkRequest(RTM.newLink, ADD, device.name, 0, (writer) => {
    writer.attributeU32(IFLA.mtu, device.mtu);
    if (isWireguard(device)) {
      writer.nested(IFLA.linkinfo, () => writer.attributeText(IFLA_INFO.kind, 'wireguard'));
      return;
    }
    writer.attribute(IFLA.address, macToBytes(device.mac));
    vxlanInfo(writer, device, true);
  });
}

function changeVxlan(device: VxlanDevice): Request {
  return linkRequest(RTM.newLink, 0, device.name, 0, (writer) => vxlanInfo(writer, device, false));
}

/**
 * The request that brings a device up and sets its MTU, alias and, with `setMac`, its MAC. It is a separate message,
 * because the kernel refuses to change the MTU in a message that also has vxlan attributes.
 */
function setUpDevice(device: Device, alias: string, setMac: boolean): Request {
  return linkRequest(RTM.newLink, 0, device.name, IFF.up, (writer) => {
    if (setMac && !isWireguard(device)) writer.attribute(IFLA.address, macToBytes(device.mac));
    writer.attributeU32(IFLA.mtu, device.mtu);
    writer.attributeText(IFLA.ifalias, alias);
  });
}

/** A request about the interface with this name. `switchOn` are the interface flags to set, such as IFF_UP. */
export function linkRequest(
  type: number,
  flags: number,
  name: string,
  switchOn: number,
  more?: Request['write'],
): Request {
  const write: Request['write'] = (writer) => {
    writer.zeros(8);
    writer.u32(switchOn);
    writer.u32(switchOn);
    writer.attributeText(IFLA.ifname, name);
    more?.(writer);
  };
  return { type, flags, write };
}

/**
 * The source ports of VXLAN's outer packets. The kernel picks one by a hash of the inner flow, so with its
 * default of 28,000 ports each connection would add two conntrack entries on both hosts. 256 still spread flows over
 * receive queues and ECMP paths. They lie within the default range, which firewalls may expect.
 */
export const VXLAN_SOURCE_PORTS = { low: 60_672, high: 60_927 } as const;

/** Encodes `struct ifla_vxlan_port_range`. */
function portRange({ low, high }: typeof VXLAN_SOURCE_PORTS): Uint8Array {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt16BE(low, 0);
  bytes.writeUInt16BE(high, 2);
  return bytes;
}

/**
 * Writes the parameters of a VXLAN device. The kernel accepts the ports and GBP (group-based policy) only for a new
 * device. An existing device keeps its source ports, because recreating it would interrupt its traffic.
 */
function vxlanInfo(writer: MessageWriter, device: VxlanDevice, isNew: boolean): void {
  writer.nested(IFLA.linkinfo, () => {
    writer.attributeText(IFLA_INFO.kind, 'vxlan');
    writer.nested(IFLA_INFO.data, () => {
      writer.attributeU32(IFLA_VXLAN.id, device.vni);
      const local = ipFamily(device.local) === 4 ? IFLA_VXLAN.local : IFLA_VXLAN.local6;
      attributeIp(writer, local, device.local);
      writer.attributeU8(IFLA_VXLAN.learning, device.learning ? 1 : 0);
      if (isNew) writer.attributeU16be(IFLA_VXLAN.port, device.port);
      if (isNew) writer.attribute(IFLA_VXLAN.portRange, portRange(VXLAN_SOURCE_PORTS));
      if (isNew && device.gbp) writer.attribute(IFLA_VXLAN.gbp, new Uint8Array());
    });
  });
}

function addAddress(index: number, ip: Ip, prefixLength: number, marked: boolean): Request {
  const inet6 = ipFamily(ip) === 6;
  const body = addressBody(index, ip, prefixLength, marked && !inet6 ? LOOPBACK_LABEL : null);
  return {
    type: RTM.newAddress,
    flags: SET,
    write: (writer) => {
      body(writer);
      if (!inet6) return;
      // Skip duplicate address detection: no other host has this address, and routes could not use it as their
      // preferred source until the detection had ended.
      writer.attributeU32(IFA.flags, IFA_F.noDad);
      if (marked) writer.attributeU32(IFA.metric, LOOPBACK_METRIC);
    },
  };
}

function deleteAddress(index: number, ip: Ip, prefixLength: number, label: string | null): Request {
  return { type: RTM.delAddress, flags: 0, write: addressBody(index, ip, prefixLength, label) };
}

function addressBody(index: number, ip: Ip, prefixLength: number, label: string | null): Request['write'] {
  return (writer) => {
    writer.u8x4(ADDRESS_FAMILY[ipFamily(ip)], prefixLength, 0, RT_SCOPE.universe);
    writer.u32(index);
    attributeIp(writer, IFA.local, ip);
    attributeIp(writer, IFA.address, ip);
    if (label !== null) writer.attributeText(IFA.label, label);
  };
}

/** Sets the permanent ARP or NDP entry for an address, or deletes the entry if `mac` is null. */
function arpEntry(index: number, ip: Ip, mac: Mac | null): Request {
  const write: Request['write'] = (writer) => {
    neighbourHeader(writer, ADDRESS_FAMILY[ipFamily(ip)], index, NUD.permanent, 0);
    attributeIp(writer, NDA.dst, ip);
    if (mac !== null) writer.attribute(NDA.lladdr, macToBytes(mac));
  };
  return mac === null
    ? { type: RTM.delNeighbour, flags: 0, write }
    : { type: RTM.newNeighbour, flags: SET, write };
}

/** Sets the permanent FDB entry for a MAC, or deletes all entries for the MAC if `dst` is null. */
function fdbEntry(index: number, mac: Mac, dst: Ip | null): Request {
  const write: Request['write'] = (writer) => {
    neighbourHeader(writer, AF.bridge, index, NUD.permanent, NTF.self);
    writer.attribute(NDA.lladdr, macToBytes(mac));
    if (dst !== null) attributeIp(writer, NDA.dst, dst);
  };
  return dst === null
    ? { type: RTM.delNeighbour, flags: 0, write }
    : { type: RTM.newNeighbour, flags: SET, write };
}

/** Makes the kernel resolve a neighbour that it does not know yet, as a packet to that neighbour would. */
export function findNeighbour(index: number, ip: Ip): Request {
  const write: Request['write'] = (writer) => {
    neighbourHeader(writer, ADDRESS_FAMILY[ipFamily(ip)], index, 0, NTF.use);
    attributeIp(writer, NDA.dst, ip);
  };
  return { type: RTM.newNeighbour, flags: NLM_F.create, write };
}

/** Makes the kernel ask a known neighbour for its MAC now. The entry stays in use meanwhile. */
export function confirmNeighbour(index: number, ip: Ip): Request {
  const write: Request['write'] = (writer) => {
    neighbourHeader(writer, ADDRESS_FAMILY[ipFamily(ip)], index, NUD.probe, 0);
    attributeIp(writer, NDA.dst, ip);
  };
  return { type: RTM.newNeighbour, flags: 0, write };
}

/** Writes the header of a neighbour message (struct ndmsg). */
function neighbourHeader(
  writer: MessageWriter,
  family: number,
  index: number,
  state: number,
  flags: number,
): void {
  writer.u8x4(family, 0, 0, 0);
  writer.u32(index);
  writer.u16u8(state, flags);
}

function setRoute(route: Route, index: number | null, flags: number): Request {
  return {
    type: RTM.newRoute,
    flags,
    write: (writer) => {
      const { table, dst, tos = 0, via, src, mtu } = route;
      const type = route.type === 'unicast' ? RTN.unicast : RTN.unreachable;
      const family = ADDRESS_FAMILY[cidrFamily(dst)];
      writer.u8x4(family, cidrLength(dst), 0, tos);
      writer.u8x4(0, ROUTE_PROTOCOL, RT_SCOPE.universe, type);
      writer.u32(route.onlink ? RTNH_F.onlink : 0);
      routeKey(writer, table, cidrBase(dst), route.metric, index, via);
      if (src !== null) attributeIp(writer, RTA.prefsrc, src);
      if (mtu !== null)
        writer.nested(RTA.metrics, () => {
          if (route.isMtuLocked) writer.attributeU32(RTAX.lock, 1 << RTAX.mtu);
          writer.attributeU32(RTAX.mtu, mtu);
        });
    },
  };
}

/** The request that deletes a route. It names the protocol, so a similar route with another protocol cannot match. */
function deleteRoute(
  { table, dst, tos = 0, metric, type, via, protocol }: ActualRoute,
  index: number | null,
): Request {
  return {
    type: RTM.delRoute,
    flags: 0,
    write: (writer) => {
      const kind = { unicast: RTN.unicast, unreachable: RTN.unreachable, other: RTN.unspec }[type];
      const family = ADDRESS_FAMILY[cidrFamily(dst)];
      writer.u8x4(family, cidrLength(dst), 0, tos);
      writer.u8x4(0, protocol, RT_SCOPE.nowhere, kind);
      writer.u32(0);
      routeKey(writer, table, cidrBase(dst), metric, index, via);
    },
  };
}

/** Describes a tsflannel rule. The kernel compares the protocol when it deletes a rule, so no foreign one can match. */
function ruleBody({ family, priority, to, iif, mark, mask, table }: Rule): Request['write'] {
  return (writer) => {
    writer.u8x4(ADDRESS_FAMILY[family], to === null ? 0 : cidrLength(to), 0, 0);
    writer.u8x4(0, 0, 0, FR_ACT.toTable);
    writer.u32(0);
    if (to !== null) attributeIp(writer, FRA.dst, cidrBase(to));
    if (iif !== undefined) writer.attributeText(FRA.iifName, iif);
    writer.attributeU32(FRA.priority, priority);
    writer.attributeU32(FRA.mark, mark);
    writer.attributeU32(FRA.mask, mask);
    writer.attributeU32(FRA.table, table);
    writer.attributeU8(FRA.protocol, ROUTE_PROTOCOL);
  };
}

function deleteBroadcast(ip: Ip, index: number): Request {
  return {
    type: RTM.delRoute,
    flags: 0,
    write: (writer) => {
      writer.u8x4(AF.inet, 32, 0, 0);
      writer.u8x4(0, 0, RT_SCOPE.nowhere, RTN.broadcast);
      writer.u32(0);
      routeKey(writer, RT_TABLE.local, ip, 0, index, null);
    },
  };
}

/** Writes the attributes that identify a route. The table is among them, because the header's field has only 8 bits. */
function routeKey(
  writer: MessageWriter,
  table: number,
  dst: Ip,
  metric: number,
  index: number | null,
  via: Ip | null,
): void {
  writer.attributeU32(RTA.table, table);
  attributeIp(writer, RTA.dst, dst);
  writer.attributeU32(RTA.priority, metric);
  if (index !== null) writer.attributeU32(RTA.oif, index);
  if (via !== null) attributeIp(writer, RTA.gateway, via);
}

/** Writes an address in network byte order. */
function attributeIp(writer: MessageWriter, type: number, ip: Ip): void {
  if (ipFamily(ip) === 4) writer.attributeU32be(type, ipv4Number(ip));
  else writer.attribute(type, ipToBytes(ip));
}
