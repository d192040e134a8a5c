/**
 * The WireGuard device and its peers. One device carries both address families and replaces the vxlan devices, so that
 * no tunnel of an encrypted network can carry clear text. Pure.
 */

import { type Lease, subnetsOf } from '../cluster/state/lease.ts';
import type { WireguardConfig } from '../config/encryption.ts';
import { WIREGUARD_DEVICE, type WireguardDevice, type WireguardPeer } from '../linux/desired-state.ts';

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

/** The WireGuard peer entry for the host that holds `lease`; null until that host has announced its key and address. */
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
