/**
 * Converts between a Node's annotations and its lease, in the format that flannel reads and writes. tsflannel adds
 * `LinkMTU` to the backend data. flanneld erases that field when a node goes back to it, so the field also tells which
 * program a node runs. Pure.
 */
import { hash } from 'node:crypto';
import { type Lease, toClusterTime, type VxlanData } from '../../cluster/state/leases/lease.ts';
import type { NodeLease } from '../../cluster/state/leases/node-record.ts';
import { type NodeId, toNodeId } from '../../cluster/state/members/node-id.ts';
import { BOND_MACS_MAX, MTU_MAX, MTU_MIN, VXLAN_PORT, WIREGUARD_PORT } from '../../config/limits.ts';
import { type NetworkConfig, networkFamilies, networksOf } from '../../config/network-config.ts';
import { hasVxlan } from '../../dataplane/tunnels/vxlan.ts';
import {
  type Cidr,
  cidrContains,
  cidrCovers,
  cidrFamily,
  cidrSize,
  parseCidr,
  toCidr,
} from '../../lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip, ipFamily, parseIp } from '../../lib/net/ip.ts';
import { type Mac, parseMac } from '../../lib/net/mac.ts';
import { isWireguardKey } from '../../lib/net/wireguard-key.ts';
import {
  DecodeError,
  integer,
  nullable,
  openObject,
  optional,
  type Parsed,
  parseJsonBytes,
  string,
  unlessMalformed,
} from '../../lib/text/strict-json.ts';
import { backendTypeOf } from './net-conf.ts';
import type { Annotation, Annotations, KubeNode } from './node-object.ts';

export const ADDRESS_KEYS = { 4: 'public-ip', 6: 'public-ipv6' } as const;
const DATA_KEYS = { 4: 'backend-data', 6: 'backend-v6-data' } as const;

/** The unspecified, loopback, multicast and broadcast addresses. */
const NOT_OF_HOSTS = [
  '0.0.0.0/8',
  '127.0.0.0/8',
  '224.0.0.0/4',
  '255.255.255.255/32',
  '::/127',
  'ff00::/8',
].map(toCidr);
/** The size of the smallest usable subnet: a base address, a gateway, a pod and a broadcast address. */
const SUBNET_SIZE_MIN = 4n;
/** The expiry of a Node's lease, which ends only with the Node. */
const NEVER = toClusterTime(Number.MAX_SAFE_INTEGER);

const backendData = openObject({
  LinkMTU: optional(integer(MTU_MIN, MTU_MAX)),
  VtepMAC: optional(string),
  PublicKey: optional(string),
  VNI: numberIfValid,
  Port: numberIfValid,
});
type BackendData = Parsed<typeof backendData>;

/** A Node's subnet, address and VXLAN device in one address family. */
interface NodeSide {
  readonly subnet: Cidr;
  readonly address: Ip;
  readonly vxlan: VxlanData | null;
}

/**
 * Parses a number, and ignores any other value. For fields that no route depends on, so that a bad value does not make
 * the Node unusable.
 */
function numberIfValid(value: unknown): number | undefined {
  return typeof value === 'number' ? value : undefined;
}

/** Derives a node id from a Node's name. The uid would not do: the id marks the node's devices, which outlive a Node object. */
export function nodeIdOfName(name: string): NodeId {
  return toNodeId(hash('sha256', name).slice(0, 32));
}

/** Reads a Node's lease from its podCIDRs and annotations. Throws DecodeError for an unusable Node, with a clause for users. */
export function readLease(node: KubeNode, config: NetworkConfig): NodeLease {
  const { name, annotations } = node;
  const ipv4 = config.Network && readSide(node, config, config.Network);
  const ipv6 = config.IPv6Network && readSide(node, config, config.IPv6Network);
  const firstFamily = ipv4 ? 4 : 6;
  const { LinkMTU: linkMtu, PublicKey: publicKey = '' } = readData(annotations, firstFamily);
  if (config.Encryption && !isWireguardKey(publicKey)) throw invalid(annotations, DATA_KEYS[firstFamily]);
  const lease: Lease = {
    subnet: ipv4?.subnet ?? null,
    ipv6Subnet: ipv6?.subnet ?? null,
    nodeId: nodeIdOfName(name),
    attributes: {
      publicIp: ipv4?.address ?? null,
      publicIpv6: ipv6?.address ?? null,
      interfaceIp: ipv4?.address ?? null,
      // flannel does not publish the MTU of its link, so only the sender's MTU applies.
      linkMtu: linkMtu ?? MTU_MAX,
      backendType: config.Backend.Type,
      backendData: ipv4?.vxlan ?? null,
      ...(ipv6?.vxlan && { backendV6Data: ipv6.vxlan }),
      ...(config.Encryption && { wireguard: { publicKey, salt: null }, noRelay: true }),
    },
    state: 'active',
    expiresAt: NEVER,
  };
  const runsFlannel = linkMtu === undefined;
  // Ignore `source-ips` on a node that has gone back to flannel, which neither removes nor updates it.
  const sourceIps = runsFlannel || config.Encryption ? [] : readSourceIps(annotations, config);
  return {
    name,
    lease,
    runsFlannel,
    bondMacs: readBondMacs(annotations),
    ...(sourceIps.length > 0 && { sourceIps }),
    ...(annotations['behind-nat'] === 'true' && { isBehindNat: true }),
  };
}

function readSide({ podCidrs, annotations }: KubeNode, config: NetworkConfig, network: Cidr): NodeSide {
  const family = cidrFamily(network);
  const subnet = readPodCidr(podCidrs, network);
  if (annotations['kube-subnet-manager'] !== 'true')
    throw new DecodeError('no agent has written its annotations');
  const type = annotations['backend-type'] ?? '';
  if (type !== backendTypeOf(config))
    throw new DecodeError(`the backend type is ${quote(type)}, not "${backendTypeOf(config)}"`);
  const address = readAddress(annotations, ADDRESS_KEYS[family], family);
  if (address === null) throw invalid(annotations, ADDRESS_KEYS[family]);
  if (cidrContains(network, address))
    throw new DecodeError(`the node's address ${address} is inside the pod network ${network}`);
  return { subnet, address, vxlan: readDevice(annotations, config, family) };
}

function readPodCidr(podCidrs: readonly string[], network: Cidr): Cidr {
  for (const text of podCidrs) {
    const subnet = parseCidr(text);
    if (subnet === undefined) throw new DecodeError(`the podCIDR ${quote(text)} is malformed`);
    if (cidrFamily(subnet) !== cidrFamily(network)) continue;
    if (!cidrCovers(network, subnet))
      throw new DecodeError(`the podCIDR ${subnet} is outside the network ${network} of net-conf.json`);
    if (cidrSize(subnet) < SUBNET_SIZE_MIN)
      throw new DecodeError(`the podCIDR ${subnet} has no room for a pod`);
    return subnet;
  }
  throw new DecodeError(`no IPv${cidrFamily(network)} podCIDR is assigned`);
}

/**
 * The address in an annotation; null if the annotation is missing. Throws DecodeError unless it is a host's address of
 * this family.
 */
export function readAddress(annotations: Annotations, key: Annotation, family: Family): Ip | null {
  if (annotations[key] === undefined) return null;
  const ip = parseIp(annotations[key]);
  if (ip === undefined || ipFamily(ip) !== family || !isOfHost(ip)) throw invalid(annotations, key);
  return ip;
}

/**
 * The addresses from which a Node sends. An address inside the pod network is left out. It does not make the Node
 * unusable, because NAT may hide that address.
 */
function readSourceIps(annotations: Annotations, config: NetworkConfig): readonly Ip[] {
  const texts = annotations['source-ips']?.split(',') ?? [];
  const ips = texts.flatMap((text) => parseIp(text) ?? []).filter(isOfHost);
  if (ips.length < texts.length || ips.length > FAMILIES.length) throw invalid(annotations, 'source-ips');
  return ips.filter((ip) => !networksOf(config).some((network) => cidrContains(network, ip)));
}

function isOfHost(ip: Ip): boolean {
  return !NOT_OF_HOSTS.some((range) => cidrContains(range, ip));
}

/** A Node's VXLAN device; null if it has none. Like flannel, this ignores the annotated VNI. */
function readDevice(annotations: Annotations, config: NetworkConfig, family: Family): VxlanData | null {
  const { Backend: backend, Encryption: encryption } = config;
  if (encryption !== undefined || !hasVxlan(backend)) return null;
  const { VtepMAC: text } = readData(annotations, family);
  // flannel's host-gw has no device.
  if (text === undefined && backend.Type === 'host-gw') return null;
  const mac = parseUnicastMac(text ?? '');
  if (mac === undefined) throw invalid(annotations, DATA_KEYS[family]);
  return { VNI: backend.VNI, VtepMAC: mac };
}

function readData(annotations: Annotations, family: Family): BackendData {
  const bytes = Buffer.from(annotations[DATA_KEYS[family]] ?? 'null');
  const data = unlessMalformed(() => nullable(backendData)(parseJsonBytes(bytes, bytes.length)));
  if (data === undefined) throw invalid(annotations, DATA_KEYS[family]);
  return data ?? {};
}

function readBondMacs(annotations: Annotations): readonly Mac[] {
  const texts = annotations['bond-macs']?.split(',') ?? [];
  const macs = texts.flatMap((text) => parseUnicastMac(text) ?? []);
  if (macs.length < texts.length || macs.length > BOND_MACS_MAX) throw invalid(annotations, 'bond-macs');
  return macs;
}

/**
 * Parses a MAC; undefined for a multicast or zero address. In a VXLAN device's forwarding table, the zero address would
 * get all frames without a known destination.
 */
function parseUnicastMac(text: string): Mac | undefined {
  const mac = parseMac(text.toLowerCase());
  const isMulticast = Number.parseInt(text.slice(0, 2), 16) % 2 === 1;
  return isMulticast || mac === '00:00:00:00:00:00' ? undefined : mac;
}

function invalid(annotations: Annotations, key: Annotation): DecodeError {
  const value = annotations[key];
  const fault = value === undefined ? 'is missing' : `has the invalid value ${quote(value)}`;
  return new DecodeError(`the annotation ${key} ${fault}`);
}

function quote(value: string): string {
  return JSON.stringify(value.slice(0, 80));
}

/** The MAC to which other nodes send, if the annotations have a valid MAC. */
export function annotatedMac(annotations: Annotations, family: Family): Mac | undefined {
  return parseUnicastMac(unlessMalformed(() => readData(annotations, family))?.VtepMAC ?? '');
}

/**
 * The tunnel port that a Node announces, if any. flanneld announces only WireGuard's port, and tsflannel only a port
 * that is not the default.
 */
export function annotatedPort(annotations: Annotations, family: Family): number | undefined {
  return unlessMalformed(() => readData(annotations, family))?.Port || undefined;
}

/** Whether a Node of this backend announces the tunnel that `config` has, or no tunnel if `config` has none. */
export function announcesSameTunnel(annotations: Annotations, config: NetworkConfig): boolean {
  const { Backend: backend, WireGuard: wireguard } = config;
  const data = unlessMalformed(() => readData(annotations, config.EnableIPv4 ? 4 : 6)) ?? {};
  if (config.Encryption !== undefined) return (data.Port || WIREGUARD_PORT) === wireguard?.ListenPort;
  if (data.VtepMAC === undefined) return !hasVxlan(backend);
  // Older versions of flannel announce no VNI.
  return (
    hasVxlan(backend) &&
    (data.VNI ?? backend.VNI) === backend.VNI &&
    (data.Port || VXLAN_PORT) === backend.Port
  );
}

export function isAnnotatedByFlannel(annotations: Annotations): boolean {
  const hasLinkMtu = FAMILIES.some((family) => annotations[DATA_KEYS[family]]?.includes('"LinkMTU"'));
  return annotations['kube-subnet-manager'] === 'true' && !hasLinkMtu;
}

/** What other nodes need to know of this node. */
export interface Announcement {
  addressOf(family: Family): Ip;
  macOf(family: Family): Mac;
  readonly linkMtu: number;
  /** The node's WireGuard key; null without encryption. */
  readonly publicKey: string | null;
  readonly bondMacs: readonly Mac[];
  /** The addresses from which the node sends, where they differ from the announced ones. */
  readonly sourceIps?: readonly Ip[];
  readonly isBehindNat?: boolean;
}

/** Returns the annotations with the announcement in place of the previous announcement. */
export function withAnnouncement(
  current: Annotations,
  own: Announcement,
  config: NetworkConfig,
): Annotations {
  const { 'bond-macs': _macs, 'source-ips': _ips, 'behind-nat': _nat, ...kept } = current;
  const annotations: Partial<Record<Annotation, string>> = {
    ...kept,
    'kube-subnet-manager': 'true',
    'backend-type': backendTypeOf(config),
  };
  for (const family of networkFamilies(config)) {
    annotations[ADDRESS_KEYS[family]] = own.addressOf(family);
    const data = { LinkMTU: Math.min(own.linkMtu, MTU_MAX), ...tunnelData(own, config, family) };
    annotations[DATA_KEYS[family]] = JSON.stringify(data);
  }
  if (own.bondMacs.length > 0) annotations['bond-macs'] = own.bondMacs.slice(0, BOND_MACS_MAX).join(',');
  if (own.sourceIps?.length) annotations['source-ips'] = own.sourceIps.join(',');
  if (own.sourceIps?.length && own.isBehindNat) annotations['behind-nat'] = 'true';
  return annotations;
}

/**
 * The tunnel's fields of `backend-data`. If the node goes back to flannel, flanneld finds its MAC only if `VtepMAC` is
 * the last field and the only string.
 */
function tunnelData(own: Announcement, config: NetworkConfig, family: Family): object {
  const { Backend: backend, WireGuard: wireguard } = config;
  if (own.publicKey !== null)
    return { ...portData(wireguard?.ListenPort, WIREGUARD_PORT), PublicKey: own.publicKey };
  if (!hasVxlan(backend)) return {};
  return { VNI: backend.VNI, ...portData(backend.Port, VXLAN_PORT), VtepMAC: own.macOf(family) };
}

function portData(port: number | undefined, defaultPort: number): object {
  return port === defaultPort ? {} : { Port: port };
}
