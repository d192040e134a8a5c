/**
 * The WireGuard device, its peers, and the routes through it. One device carries both address families, and takes the
 * place of the vxlan devices, so that no tunnel of an encrypted network can carry clear text. Pure.
 */
import type { WireguardConfig } from '../config/encryption.ts';
import {
  type Route,
  WIREGUARD_DEVICE,
  type WireguardDevice,
  type WireguardPeer,
} from '../kernel/desired-state.ts';
import { MAIN_TABLE, PROBE_TABLE_TUNNEL, ROUTE_METRIC } from '../kernel/ownership.ts';
import { type Cidr, cidrBase, hostCidr } from '../net/cidr.ts';
import type { Ip } from '../net/ip.ts';
import { type Lease, subnetsOf } from '../state/lease.ts';

/** The bytes that the tunnel adds to a packet: outer IP header (20 or 40), UDP (8), WireGuard's header and tag (32). */
const OVERHEAD_BYTES = { ipv4: 60, ipv6: 80 } as const;

/** The longest packet that fits through the tunnel between links with these MTUs. */
export function wireguardMtu(config: WireguardConfig, ownMtu: number, peerMtu: number = ownMtu): number {
  return Math.min(config.MTU || ownMtu, ownMtu, peerMtu) - OVERHEAD_BYTES[config.Mode];
}

export function wireguardDevice(
  config: WireguardConfig,
  keyPair: WireguardDevice['keyPair'],
  leases: readonly Lease[],
  linkMtu: number,
): WireguardDevice {
  const peers = new Map<string, WireguardPeer>();
  for (const peer of leases.flatMap((lease) => wireguardPeer(config, lease) ?? [])) {
    // Merges the allowed IPs by key: a host that changes its subnet has two leases for a while, but one key.
    const others = peers.get(peer.publicKey)?.allowedIps ?? [];
    peers.set(peer.publicKey, { ...peer, allowedIps: [...others, ...peer.allowedIps] });
  }
  const mtu = wireguardMtu(config, linkMtu);
  return { name: WIREGUARD_DEVICE, mtu, port: config.ListenPort, keyPair, peers: [...peers.values()] };
}

/** The holder of a lease as a peer of the device; null until that host has announced its key and address. */
export function wireguardPeer(config: WireguardConfig, lease: Lease): WireguardPeer | null {
  const { wireguard, publicIp, publicIpv6 } = lease.attributes;
  const ip = config.Mode === 'ipv4' ? publicIp : publicIpv6;
  if (wireguard === undefined || ip === null) return null;
  return {
    publicKey: wireguard.publicKey,
    endpoint: { ip, port: config.ListenPort },
    allowedIps: subnetsOf(lease),
    presharedKey: config.PSK ?? null,
    keepaliveSeconds: config.PersistentKeepaliveInterval,
  };
}

/**
 * The route that containers' packets take through the tunnel. `src` is the source of this host's own packets: the base
 * address of its subnet, because the peer accepts no address from outside the lease.
 */
export function wireguardRoute(device: WireguardDevice, subnet: Cidr, src: Ip, mtu: number): Route {
  return {
    table: MAIN_TABLE,
    dst: subnet,
    type: 'unicast',
    via: null,
    iface: device.name,
    onlink: false,
    src,
    mtu: mtu < device.mtu ? mtu : null,
    metric: ROUTE_METRIC,
  };
}

/** The route that probes of the tunnel take, whichever path packets use now. */
export function wireguardProbeRoute(device: WireguardDevice, subnet: Cidr, src: Ip): Route {
  return {
    ...wireguardRoute(device, hostCidr(cidrBase(subnet)), src, device.mtu),
    table: PROBE_TABLE_TUNNEL,
  };
}
