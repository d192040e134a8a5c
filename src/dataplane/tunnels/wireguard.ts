/** The WireGuard tunnel of an encrypted network: one device for both address families, with an entry for each peer. Pure. */

import type { PathStatus, PeerStatus } from '../../api/status.ts';
import { type Lease, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { WireguardConfig } from '../../config/encryption.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { formatAddress } from '../../config/user-input.ts';
import { WIREGUARD_DEVICE, type WireguardDevice, type WireguardPeer } from '../../linux/desired-state.ts';
import { directEndpoints } from '../endpoints/addresses.ts';
import type { Tunnel, TunnelInput } from './tunnel.ts';
import { OVERHEAD_BYTES } from './wireguard-overhead.ts';

/** The seconds between the keepalives of a host behind NAT. They keep its router's mappings open, also without an agent. */
const KEEPALIVE_SECONDS = 20;
/**
 * The shorter keepalive interval for peers with a public address in a small cluster, so that they soon learn
 * a router's new address.
 */
const FREQUENT_KEEPALIVE = { seconds: 5, peersMax: 32 } as const;

/** The WireGuard tunnel of a network; null if the network is not encrypted. */
export function wireguardTunnel({ WireGuard: config, Encryption: encryption }: NetworkConfig): Tunnel | null {
  if (config === undefined) return null;
  return {
    kind: 'wireguard',
    name: 'WireGuard',
    port: config.ListenPort,
    isEncrypted: true,
    isMandatory: encryption === 'wireguard',
    device: () => WIREGUARD_DEVICE,
    outerFamily: () => (config.Mode === 'ipv4' ? 4 : 6),
    overhead: () => OVERHEAD_BYTES[config.Mode === 'ipv4' ? 4 : 6],
    mtu: (_, ownMtu, peerMtu) => wireguardMtu(config, ownMtu, peerMtu),
    endpoint(lease) {
      const peer = wireguardPeer(config, lease);
      if (peer === null) return { missing: 'the peer has not announced a WireGuard key' };
      return { via: peer.endpoint.ip, publicKey: peer.publicKey };
    },
    kernelState({ own, keyPair, peers, host, reachable, slices }) {
      const wireguard = wireguardDevice(config, keyPair, own, peers, host.mtu, slices);
      // No gateway is needed: the device finds the peer by the destination address.
      const hop = { via: null, iface: wireguard.name, onlink: false, deviceMtu: wireguard.mtu };
      const hops = new Map(reachable.map(({ subnet }) => [subnet, hop]));
      return { devices: [], wireguard, neighbours: [], fdb: [], hops };
    },
    firewall: () => ({ device: WIREGUARD_DEVICE }),
    source: ({ subnet }) => ({ subnet, iface: WIREGUARD_DEVICE, mac: null }),
    statusFields: (lease, path) => statusFields(wireguardPeer(config, lease), path),
  };
}

/** The longest packet that fits through the tunnel between links with these MTUs. */
function wireguardMtu(config: WireguardConfig, ownMtu: number, peerMtu: number = ownMtu): number {
  return Math.min(config.MTU || ownMtu, ownMtu, peerMtu) - OVERHEAD_BYTES[config.Mode === 'ipv4' ? 4 : 6];
}

export function wireguardDevice(
  config: WireguardConfig,
  keyPair: WireguardDevice['keyPair'],
  own: Lease,
  leases: readonly Lease[],
  linkMtu: number,
  slices: TunnelInput['slices'] = new Map(),
): WireguardDevice {
  const peers = new Map<string, WireguardPeer>();
  for (const peer of leases.flatMap((lease) => peerOf(config, own, lease, leases.length) ?? [])) {
    // Merges the allowed IPs by key: a host that changes its subnet has two leases for a while, but one key.
    const others = peers.get(peer.publicKey)?.allowedIps ?? [];
    const added = peer.allowedIps.flatMap((subnet) => [subnet, ...(slices.get(subnet) ?? [])]);
    peers.set(peer.publicKey, { ...peer, allowedIps: [...others, ...added] });
  }
  const mtu = wireguardMtu(config, linkMtu);
  return { name: WIREGUARD_DEVICE, mtu, port: config.ListenPort, keyPair, peers: [...peers.values()] };
}

/** The WireGuard peer entry for the host that holds `lease`; null until that host has announced its key and address. */
function wireguardPeer(config: WireguardConfig, lease: Lease): WireguardPeer | null {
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
 * A peer's entry as configured on the host that holds `own`. If that host is behind NAT, the entry gets keepalives, and
 * a local endpoint if the peer is behind the same router.
 */
function peerOf(config: WireguardConfig, own: Lease, lease: Lease, peerCount: number): WireguardPeer | null {
  const peer = wireguardPeer(config, lease);
  if (peer === null || own.attributes.behindNat !== true) return peer;
  const direct = directEndpoints(config, own, lease);
  const isFrequent = lease.attributes.behindNat !== true && peerCount <= FREQUENT_KEEPALIVE.peersMax;
  return {
    ...peer,
    // Behind the same router, use the peer's local address: few routers support hairpin NAT, and a lost handshake costs
    // five seconds.
    endpoint: (direct?.sharesRouter ? direct.local : null) ?? peer.endpoint,
    keepaliveSeconds: peer.keepaliveSeconds || (isFrequent ? FREQUENT_KEEPALIVE.seconds : KEEPALIVE_SECONDS),
  };
}

/**
 * The tunnel's fields in `status --json`. Programs expect `vxlan` in every network, so it is kept beside
 * `wireguard`.
 */
function statusFields(peer: WireguardPeer | null, path: PathStatus): Pick<PeerStatus, 'vxlan' | 'wireguard'> {
  const reason = 'WireGuard takes the place of VXLAN';
  return {
    vxlan: { state: 'impossible', rttMs: null, loss: null, mtu: null, reason },
    wireguard: {
      ...path,
      publicKey: peer?.publicKey ?? null,
      endpoint: peer && formatAddress(peer.endpoint.ip, peer.endpoint.port),
      allowedIps: peer?.allowedIps ?? [],
    },
  };
}
