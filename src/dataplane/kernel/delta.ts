/**
 * Computes the difference between the desired and the actual state (`delta`), and the operations that remove it
 * (`plan`). Pure.
 *
 * Entries of other programs are never part of the difference, except as a conflict when a foreign device takes the
 * place of ours. A foreign route that blocks ours is found later, when the kernel refuses to add ours.
 */

import { hostCidr } from '../../lib/net/cidr.ts';
import { type Family, ipFamily } from '../../lib/net/ip.ts';
import type { Link, LinkAddress, VxlanParameters } from '../../lib/net/link.ts';
import { keyDigest } from '../../lib/net/wireguard-key.ts';
import {
  type DesiredState,
  type Device,
  type FdbEntry,
  type InterfaceAddress,
  isWireguard,
  type Neighbour,
  type Route,
  type Rule,
  type UdpEndpoint,
  type VxlanDevice,
  type WireguardDevice,
  type WireguardPeer,
} from '../../linux/desired-state.ts';
import type {
  ActualFdbEntry,
  ActualRoute,
  ActualRule,
  ActualState,
  ActualWireguard,
  ActualWireguardPeer,
  Broadcast,
  Op,
  WireguardOp,
} from '../../linux/kernel.ts';
import {
  aliasOf,
  isAdoptable,
  isAdoptableWireguard,
  isOurAddress,
  isOurDevice,
  isOurRoute,
  isOurRule,
  MAIN_TABLE,
} from '../../linux/ownership.ts';
import { type Changes, compareEntries, type EntryKind } from './entry-changes.ts';
import { routesWithSources } from './route-sources.ts';
import { placeRules } from './rule-placement.ts';

/**
 * The changes to routes: `add` lists the missing ones, `replace` those that exist but differ, and `extra` routes of
 * ours that are no longer desired.
 */
export interface RouteChanges {
  readonly add: readonly Route[];
  readonly replace: readonly Route[];
  readonly extra: readonly ActualRoute[];
}

/**
 * A foreign device (`holder`) that has the name or the VNI which our device needs. While it exists, no address, route
 * or neighbour can be set up on our device.
 */
export interface DeviceConflict {
  readonly device: Device;
  readonly holder: Link;
}

/** A change to one device. The action is `recreate` if our device differs in a setting that is fixed at creation. */
export interface DeviceChange {
  readonly action: 'create' | 'change' | 'recreate';
  readonly device: Device;
  /**
   * For the action `change`: whether to set the device's MAC. Setting it makes the kernel forget the device's neighbour
   * entries, so these are listed in `neighbours.set` again.
   */
  readonly setMac: boolean;
  /** For the action `create`: the name of an old tsflannel device that has the same VNI and must be deleted first. */
  readonly replaces: string | null;
}

export interface Delta {
  /** The desired routes and rules, as adapted to the host's addresses and foreign rules. */
  readonly adapted: Pick<DesiredState, 'routes' | 'rules'>;
  readonly devices: readonly DeviceChange[];
  /** The names of devices to delete. Their addresses, routes and neighbours vanish with them, and so are not listed. */
  readonly extraDevices: readonly string[];
  readonly wireguard: readonly WireguardOp[];
  readonly addresses: Changes<InterfaceAddress, LinkAddress>;
  readonly neighbours: Changes<Neighbour>;
  readonly fdb: Changes<FdbEntry, ActualFdbEntry>;
  readonly routes: RouteChanges;
  readonly rules: Changes<Rule, ActualRule>;
  /** Broadcast routes to delete, because they would capture the packets for one of our own addresses. */
  readonly broadcasts: readonly Broadcast[];
  readonly conflicts: readonly DeviceConflict[];
}

export function delta(desired: DesiredState, actual: ActualState, nodeId: string): Delta {
  const { addresses, wireguard } = desired;
  const devices = compareDevices([...desired.devices, ...(wireguard ? [wireguard] : [])], actual, nodeId);
  const possible = ({ iface }: OnInterface): boolean =>
    devices.conflicts.every(({ device }) => device.name !== iface);
  const isOnKept = ({ iface }: OnInterface): boolean => iface !== null && devices.kept.has(iface);
  const withNewMac = new Set(devices.changes.filter(({ setMac }) => setMac).map(({ device }) => device.name));
  const adapted = {
    routes: routesWithSources(desired, actual.addresses),
    rules: placeRules(desired, actual),
  };
  return {
    adapted,
    devices: devices.changes,
    extraDevices: devices.extra,
    wireguard:
      wireguard && possible({ iface: wireguard.name }) ? wireguardDelta(wireguard, actual.wireguard) : [],
    addresses: {
      set: addresses
        .filter(possible)
        .filter((wanted) => !actual.addresses.some(isAddress(wanted, devices.deleted))),
      extra: actual.addresses.filter(
        (found) => isOurAddress(found, devices.kept) && !addresses.some((wanted) => isAddress(wanted)(found)),
      ),
    },
    neighbours: compareEntries(
      NEIGHBOURS,
      desired.neighbours,
      actual.neighbours.filter((found) => isOnKept(found) && !withNewMac.has(found.iface)),
      possible,
    ),
    fdb: compareEntries(FDB_ENTRIES, desired.fdb, actual.fdb.filter(isOnKept), possible),
    routes: compareRoutes(adapted.routes, actual, devices, possible),
    rules: compareEntries(RULES, adapted.rules, actual.rules.filter(isOurRule)),
    broadcasts: actual.broadcasts.filter(({ ip }) =>
      addresses.some(({ address }) => address === hostCidr(ip)),
    ),
    conflicts: devices.conflicts,
  };
}

interface OnInterface {
  readonly iface: string | null;
}

interface DeviceComparison {
  readonly changes: readonly DeviceChange[];
  readonly conflicts: readonly DeviceConflict[];
  readonly extra: readonly string[];
  /** tsflannel's devices that stay. */
  readonly kept: ReadonlySet<string>;
  /** The names of devices that are deleted first, because a new device needs their name or VNI. */
  readonly recreated: ReadonlySet<string>;
  /** All tsflannel devices that are deleted, permanently or to be recreated. */
  readonly deleted: ReadonlySet<string>;
}

function compareDevices(devices: readonly Device[], actual: ActualState, nodeId: string): DeviceComparison {
  const { links } = actual;
  const wanted = new Set(devices.map(({ name }) => name));
  const stale = new Set(
    links.filter((link) => isOurDevice(link, nodeId) && !wanted.has(link.name)).map(({ name }) => name),
  );
  const results = devices.map((device) =>
    isWireguard(device)
      ? compareWireguard(device, actual, nodeId)
      : compareVxlan(device, actual, stale, nodeId),
  );
  const changes = results.filter((result) => result !== null && 'action' in result);
  const conflicts = results.filter((result) => result !== null && 'holder' in result);
  const recreated = new Set(changes.flatMap((change) => deletedFirst(change) ?? []));
  const extra = [...stale.difference(recreated)];
  const notKept = [...changes.filter(({ action }) => action !== 'change'), ...conflicts];
  const kept = new Set([...wanted].filter((name) => notKept.every(({ device }) => device.name !== name)));
  return { changes, conflicts, extra, kept, recreated, deleted: new Set([...extra, ...recreated]) };
}

/** The name of the device that has to be deleted before a change can be made; null if there is none. */
function deletedFirst({ action, device, replaces }: DeviceChange): string | null {
  return action === 'recreate' ? device.name : replaces;
}

/** The result of comparing one device; null if it is as desired. */
type DeviceDifference = DeviceChange | DeviceConflict | null;

function compareWireguard(device: WireguardDevice, actual: ActualState, nodeId: string): DeviceDifference {
  const holder = actual.links.find(({ name }) => name === device.name);
  if (holder === undefined) return { action: 'create', device, setMac: false, replaces: null };
  // Adopt a device that has this host's key: a killed flanneld leaves its device, and this host took over its key.
  const hasOwnKey = device.keyPair !== null && actual.wireguard?.publicKey === device.keyPair.publicKey;
  if (!hasOwnKey && !isAdoptableWireguard(holder, actual.wireguard)) return { device, holder };
  if (holder.up && holder.alias === aliasOf(nodeId) && holder.mtu === device.mtu) return null;
  return { action: 'change', device, setMac: false, replaces: null };
}

/** Compares a desired VXLAN device with the kernel's. `stale` are the tsflannel devices that are no longer desired. */
function compareVxlan(
  device: VxlanDevice,
  actual: ActualState,
  stale: ReadonlySet<string>,
  nodeId: string,
): DeviceDifference {
  const { links } = actual;
  const holder = links.find(({ name }) => name === device.name);
  if (holder === undefined) {
    const rival = links.find((link) => takesVni(link, device));
    if (rival !== undefined && !stale.has(rival.name)) return { device, holder: rival };
    return { action: 'create', device, setMac: false, replaces: rival?.name ?? null };
  }
  if (!isAdoptable(holder, device.mac)) return { device, holder };
  if (!canChangeInPlace(holder, device, actual))
    return { action: 'recreate', device, setMac: false, replaces: null };
  if (isAsDesired(holder, device, nodeId)) return null;
  return { action: 'change', device, setMac: holder.mac !== device.mac, replaces: null };
}

/** Whether a device has the VNI that ours needs. The kernel allows one device for each VNI, port and address family. */
function takesVni({ vxlan }: Link, device: VxlanDevice): boolean {
  return (
    vxlan !== null &&
    vxlan.vni === device.vni &&
    vxlan.port === device.port &&
    familyOf(vxlan) === ipFamily(device.local)
  );
}

/** The address family of the outer packets; IPv4 if the device has no local address. */
function familyOf({ local }: VxlanParameters): Family {
  return local === null ? 4 : ipFamily(local);
}

/** Whether a device can be changed into the desired one without being recreated. */
function canChangeInPlace(link: Link, device: VxlanDevice, actual: ActualState): boolean {
  const { vxlan } = link;
  return (
    vxlan?.plain === true &&
    vxlan.gbp === device.gbp &&
    takesVni(link, device) &&
    hasRightLower(vxlan, device, actual)
  );
}

/**
 * Whether a VXLAN device is bound to no lower interface, or to an acceptable one. flannel binds its device to the
 * outgoing interface, which is acceptable as long as that interface has the tunnel's local address.
 */
function hasRightLower({ lower }: VxlanParameters, { local }: VxlanDevice, actual: ActualState): boolean {
  if (lower === null) return true;
  const name = actual.links.find(({ index }) => index === lower)?.name;
  return actual.addresses.some(({ iface, ip }) => iface === name && ip === local);
}

function isAsDesired(link: Link, device: VxlanDevice, nodeId: string): boolean {
  return (
    link.up &&
    link.alias === aliasOf(nodeId) &&
    link.mac === device.mac &&
    link.mtu === device.mtu &&
    link.vxlan?.local === device.local &&
    link.vxlan.learning === device.learning
  );
}

/**
 * Whether a route disappears when the `recreated` devices are deleted. That is true of routes on such a device, and of
 * IPv4 routes in the main table whose preferred source address is only on such devices. (Devices that are removed for
 * good are deleted last, when no route needs their address any more.)
 */
function goesWithRecreated(
  { table, iface, src }: ActualRoute,
  { recreated }: DeviceComparison,
  addresses: readonly LinkAddress[],
): boolean {
  if (recreated.size === 0) return false;
  if (iface !== null && recreated.has(iface)) return true;
  if (src === null || ipFamily(src) === 6 || table !== MAIN_TABLE) return false;
  return addresses.every((address) => address.ip !== src || recreated.has(address.iface));
}

/** Returns a test for the `wanted` address, whoever added it. An address on a `deleted` device does not match. */
function isAddress(wanted: InterfaceAddress, deleted?: ReadonlySet<string>): (found: LinkAddress) => boolean {
  return ({ iface, ip, prefixLength }) =>
    iface === wanted.iface && `${ip}/${prefixLength}` === wanted.address && deleted?.has(iface) !== true;
}

const NEIGHBOURS: EntryKind<Neighbour> = {
  hashOf: ({ ip }) => ip,
  haveSameKey: (a, b) => a.iface === b.iface,
  isAsDesired: (wanted, found) => wanted.mac === found.mac,
};

const FDB_ENTRIES: EntryKind<FdbEntry, ActualFdbEntry> = {
  hashOf: ({ mac }) => mac,
  haveSameKey: (a, b) => a.iface === b.iface,
  isAsDesired: (wanted, found) => wanted.dst === found.dst,
};

const ROUTES: EntryKind<Route, ActualRoute> = {
  hashOf: ({ dst }) => dst,
  haveSameKey: (a, b) => a.table === b.table && a.tos === b.tos && a.metric === b.metric,
  isAsDesired: sameRoute,
};

const RULES: EntryKind<Rule, ActualRule> = {
  hashOf: ruleKey,
  haveSameKey: () => true,
  isAsDesired: (_, found) => found.plain,
};

/**
 * Pairs of desired and actual routes that were found to be equal. A resync usually sees the same two lists again, and
 * need not compare ten thousand routes.
 */
const knownEqual = new WeakMap<readonly Route[], readonly ActualRoute[]>();

function compareRoutes(
  desired: readonly Route[],
  actual: ActualState,
  devices: DeviceComparison,
  possible: (wanted: Route) => boolean,
): RouteChanges {
  const devicesStay = [devices.changes, devices.conflicts, devices.extra].every(({ length }) => length === 0);
  if (devicesStay && knownEqual.get(desired) === actual.routes) return { add: [], replace: [], extra: [] };
  const ours = actual.routes.filter(
    (route) => isOurRoute(route) && !goesWithRecreated(route, devices, actual.addresses),
  );
  // A route on a device that is no longer desired needs no deletion: it vanishes with the device. The device is deleted
  // last, so until then the route can be replaced.
  const staying = ours.filter(({ iface }) => iface === null || !devices.extra.includes(iface));
  const { set, extra } = compareEntries(ROUTES, desired, staying, possible);
  if (set.length === 0) {
    if (devicesStay && extra.length === 0) knownEqual.set(desired, actual.routes);
    return { add: [], replace: [], extra };
  }
  const { set: add } = compareEntries({ ...ROUTES, isAsDesired: () => true }, set, ours);
  const added = new Set(add);
  return { add, replace: set.filter((route) => !added.has(route)), extra };
}

/** A rule's key. It has all fields, because a rule is never changed, only added and deleted. */
function ruleKey({ family, priority, to, iif, mark, mask, table }: Rule): string {
  return `${family} ${priority} ${to} ${iif} ${mark}/${mask} ${table}`;
}

function sameRoute(wanted: Route, found: ActualRoute): boolean {
  return (
    found.plain &&
    wanted.type === found.type &&
    wanted.via === found.via &&
    wanted.iface === found.iface &&
    wanted.onlink === found.onlink &&
    wanted.src === found.src &&
    wanted.mtu === found.mtu &&
    wanted.isMtuLocked === found.isMtuLocked
  );
}

/**
 * Orders the operations as the kernel needs them: devices, addresses, neighbours, FDB entries, routes, rules, and then
 * deletions in reverse order. So the new path to a peer is complete before the old one is removed. A route is replaced
 * in one step, never deleted and added again. A rule that is an exception to a later one is added before it, and deleted after it.
 */
export function plan(delta: Delta, nodeId: string): readonly Op[] {
  const { addresses, neighbours, fdb, routes, rules } = delta;
  return [
    ...delta.broadcasts.map((broadcast): Op => ({ kind: 'broadcast-delete', broadcast })),
    ...delta.devices.flatMap((change) => deviceOps(change, nodeId)),
    ...delta.wireguard,
    ...addresses.set.map((address): Op => ({ kind: 'address-add', address, marked: address.iface === 'lo' })),
    ...neighbours.set.map((neighbour): Op => ({ kind: 'neighbour-set', neighbour })),
    ...fdb.set.map((entry): Op => ({ kind: 'fdb-set', entry })),
    ...routes.replace.map((route): Op => ({ kind: 'route-replace', route })),
    ...routes.add.map((route): Op => ({ kind: 'route-add', route })),
    ...rules.set.toSorted(byPriority).map((rule): Op => ({ kind: 'rule-add', rule })),
    ...rules.extra.toSorted((a, b) => byPriority(b, a)).map((rule): Op => ({ kind: 'rule-delete', rule })),
    ...routes.extra.map((route): Op => ({ kind: 'route-delete', route })),
    ...fdb.extra.map((entry): Op => ({ kind: 'fdb-delete', entry })),
    ...neighbours.extra.map((neighbour): Op => ({ kind: 'neighbour-delete', neighbour })),
    ...addresses.extra.map((address): Op => ({ kind: 'address-delete', address })),
    ...delta.extraDevices.map((name): Op => ({ kind: 'device-delete', name })),
  ];
}

function byPriority(a: Rule, b: Rule): number {
  return a.priority - b.priority;
}

function deviceOps(change: DeviceChange, nodeId: string): readonly Op[] {
  const { action, device, setMac } = change;
  const alias = aliasOf(nodeId);
  if (action === 'change') return [{ kind: 'device-change', device, alias, setMac }];
  const create: Op = { kind: 'device-create', device, alias };
  const name = deletedFirst(change);
  return name === null ? [create] : [{ kind: 'device-delete', name }, create];
}

/**
 * The operations that update key, port and peers of the WireGuard device. `actual` is undefined for a device that is
 * about to be made. A peer with the desired settings is left alone, so that its session continues. When a peer changes
 * its key, the new key gets the peer's subnets before the old key is deleted.
 *
 * An endpoint is never compared: WireGuard learns it from the peer's packets, and ../endpoints replaces one that does
 * not work. Only another port for the whole network resets all endpoints.
 */
export function wireguardDelta(
  { keyPair, port, peers }: WireguardDevice,
  actual: ActualWireguard | undefined,
): readonly WireguardOp[] {
  const ops: WireguardOp[] = [];
  if (port !== actual?.port || (keyPair !== null && keyPair.publicKey !== actual.publicKey))
    ops.push({ kind: 'wireguard-set', keyPair, port });
  const unmatched = new Map(actual?.peers.map((peer) => [peer.publicKey, peer]));
  for (const peer of peers) {
    const found = unmatched.get(peer.publicKey);
    unmatched.delete(peer.publicKey);
    const replaceAllowedIps = found?.allowedIps.some((subnet) => !peer.allowedIps.includes(subnet)) ?? false;
    const isNewPort = actual?.port !== port;
    const setEndpoint = found?.endpoint == null || isNewPort;
    if (found !== undefined && !replaceAllowedIps && !setEndpoint && hasSettings(found, peer)) continue;
    const endpoint =
      (found === undefined && !isNewPort ? formerEndpoint(peer, unmatched.values()) : null) ?? peer.endpoint;
    ops.push({ kind: 'wireguard-peer-set', peer: { ...peer, endpoint }, replaceAllowedIps, setEndpoint });
  }
  for (const publicKey of unmatched.keys()) ops.push({ kind: 'wireguard-peer-delete', publicKey });
  return ops;
}

/**
 * The endpoint that the same host has under its former key; null if there is none. Only an endpoint with a
 * translated port is reused. With WireGuard's own port, the lease's endpoint is safer, because the subnet may
 * have gone to another host.
 */
function formerEndpoint(peer: WireguardPeer, others: Iterable<ActualWireguardPeer>): UdpEndpoint | null {
  for (const { endpoint, allowedIps } of others)
    if (
      endpoint?.port !== peer.endpoint.port &&
      allowedIps.some((subnet) => peer.allowedIps.includes(subnet))
    )
      return endpoint;
  return null;
}

function hasSettings(found: ActualWireguardPeer, wanted: WireguardPeer): boolean {
  return (
    found.keepaliveSeconds === wanted.keepaliveSeconds &&
    found.presharedKeyDigest === keyDigest(wanted.presharedKey) &&
    wanted.allowedIps.every((subnet) => found.allowedIps.includes(subnet))
  );
}
