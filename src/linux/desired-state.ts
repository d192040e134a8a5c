/**
 * Everything that the kernel should hold for us. `render` computes it, and the reconciler compares it with what is
 * there. Plain data with canonical text values, so that equal entries have equal keys.
 */
import type { Cidr } from '../lib/net/cidr.ts';
import type { Family, Ip } from '../lib/net/ip.ts';
import type { Mac } from '../lib/net/mac.ts';

/**
 * A vxlan device, named `flannel.<VNI>`, or `flannel-v6.<VNI>` if `local` is IPv6. It is bound to no lower device, so it
 * outlives the NIC and `local` can be changed in place.
 */
export interface VxlanDevice {
  readonly name: string;
  readonly vni: number;
  readonly port: number;
  readonly local: Ip;
  readonly mac: Mac;
  readonly mtu: number;
  readonly learning: boolean;
  readonly gbp: boolean;
}

/** The name of the WireGuard device. flannel uses the same name, so host settings for `flannel*` cover this device. */
export const WIREGUARD_DEVICE = 'flannel-wg';
/** The VXLAN device that carries connections to a forwarded port from the receiving host to the target's host. */
export const TRANSIT_DEVICE = 'flannel-ports';

export interface WireguardDevice {
  readonly name: string;
  readonly mtu: number;
  readonly port: number;
  /** The device's key pair; null while the private key is not known. The device then keeps the key that it has. */
  readonly keyPair: { readonly publicKey: string; readonly privateKey: string } | null;
  readonly peers: readonly WireguardPeer[];
}

export interface UdpEndpoint {
  readonly ip: Ip;
  readonly port: number;
}

export interface WireguardPeer {
  readonly publicKey: string;
  /** The endpoint that a new peer starts with. An existing peer keeps the one that it has in the kernel. */
  readonly endpoint: UdpEndpoint;
  /** The peer's subnets. The kernel sends their packets to this peer, and drops its packets from any other source. */
  readonly allowedIps: readonly Cidr[];
  readonly presharedKey: string | null;
  readonly keepaliveSeconds: number;
}

export type Device = VxlanDevice | WireguardDevice;

export function isWireguard(device: Device): device is WireguardDevice {
  return 'peers' in device;
}

export interface InterfaceAddress {
  readonly iface: string;
  /** The address with its prefix length, such as `10.5.42.0/32`. */
  readonly address: Cidr;
}

export interface Route {
  readonly table: number;
  readonly dst: Cidr;
  /** The type of service of the IPv4 packets that the route is for. Left out if it is for all. */
  readonly tos?: number;
  readonly type: 'unicast' | 'unreachable';
  /** The next hop; null for `unreachable`, and on the WireGuard device, which finds the peer by itself. */
  readonly via: Ip | null;
  readonly iface: string | null;
  readonly onlink: boolean;
  /** The preferred source address. */
  readonly src: Ip | null;
  /** The MTU of the route (RTAX_MTU); null for that of the device. */
  readonly mtu: number | null;
  /** Set if path MTU discovery must not lower `mtu`. */
  readonly isMtuLocked?: true;
  readonly metric: number;
}

/** A routing rule: packets with this mark, or to this network, are routed by this table. */
export interface Rule {
  readonly family: Family;
  /**
   * The kernel evaluates routing rules in order of priority, the lowest number first. A desired priority is nominal: the
   * reconciler keeps the order of our rules, and renumbers them to fit among the foreign rules.
   */
  readonly priority: number;
  /** The destination network; null for packets to anywhere. */
  readonly to: Cidr | null;
  /** The incoming interface; left out for any. */
  readonly iif?: string;
  readonly mark: number;
  readonly mask: number;
  readonly table: number;
  /** True if the rule is wanted only while the host has a foreign rule of its family. */
  readonly onlyBesideForeign?: boolean;
}

export interface Neighbour {
  readonly iface: string;
  readonly ip: Ip;
  readonly mac: Mac;
}

export interface FdbEntry {
  readonly iface: string;
  readonly mac: Mac;
  readonly dst: Ip;
}

export interface DesiredState {
  readonly devices: readonly VxlanDevice[];
  /** The WireGuard device; left out in a network without encryption. */
  readonly wireguard?: WireguardDevice;
  readonly addresses: readonly InterfaceAddress[];
  readonly routes: readonly Route[];
  /**
   * The address ranges that cover `routes`, and in which other programs' routes are watched. Defaults to the
   * destinations of those `routes` that are in the main table.
   */
  readonly networks?: readonly Cidr[];
  /** The addresses by which peers know this host, best first. The first local one is the source of direct routes. */
  readonly sources?: readonly Ip[];
  readonly rules: readonly Rule[];
  readonly neighbours: readonly Neighbour[];
  readonly fdb: readonly FdbEntry[];
}

export const NOTHING_DESIRED: DesiredState = {
  devices: [],
  addresses: [],
  routes: [],
  rules: [],
  neighbours: [],
  fdb: [],
};
