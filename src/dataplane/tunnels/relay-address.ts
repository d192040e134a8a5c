/**
 * The addresses of relays. Each host has a relay port, and a member forwards the WireGuard packets that arrive at that
 * port of its base address to that host. So host B is reached through relay R at the endpoint `R.base:port(B)`. Pure.
 */
import { type Lease, type LeaseSnapshot, leaseKey } from '../../cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { type Cidr, cidrBase, cidrSize } from '../../lib/net/cidr.ts';
import { compareIp, type Family, type Ip, ipFamily, ipToBigInt } from '../../lib/net/ip.ts';
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import type { FirewallRelay } from '../firewall/rules/config.ts';
import { OVERHEAD_BYTES } from './wireguard-overhead.ts';

type Snapshot = LeaseSnapshot<NetworkConfig>;

/** The relay ports: twice as many as a cluster can have leases, and below Linux's ephemeral ports. */
export const RELAY_PORTS = { first: 16_384, count: 16_384 } as const;

/** The relay addresses of one snapshot. */
export interface RelayAddresses {
  /** The relay port of a lease of the snapshot. */
  port(lease: Lease): number;
  /** The WireGuard endpoint at which `relay` forwards packets to `target`. */
  endpoint(relay: Lease, target: Lease): UdpEndpoint;
  /** The relay that an endpoint belongs to; null if the endpoint is not a relay's. */
  relayOf(endpoint: UdpEndpoint): Lease | null;
}

/** True if the cluster is encrypted and has a host whose public address is not its local one. */
export function usesRelays(snapshot: Snapshot): boolean {
  return snapshot.config.WireGuard !== undefined && allLeases(snapshot).some(isTranslated);
}

/** True if others see the host at an address that is not on its interface: behind NAT, or with `--public-ip`. */
export function isTranslated({ attributes }: Lease): boolean {
  const { behindNat, publicIp, interfaceIp } = attributes;
  return behindNat === true || (interfaceIp !== null && interfaceIp !== publicIp);
}

/**
 * True if the holder of a lease offers to relay. Only a probe shows that it really relays, because its firewall may
 * lack the rules.
 */
export function offersRelay({ state, attributes }: Lease): boolean {
  return state === 'active' && attributes.wireguard !== undefined && attributes.noRelay !== true;
}

/** The address at which a host relays, and from which it sends through relays: IPv4 if it has an IPv4 subnet. */
export function relayBase(lease: Lease): Ip {
  return cidrBase(leaseKey(lease));
}

/** The bytes by which a relayed path's MTU is below that of the narrower of its two legs. */
export function relayOverhead(relay: Lease): number {
  return OVERHEAD_BYTES[ipFamily(relayBase(relay))];
}

function allLeases({ own, draining = [], peers }: Snapshot): readonly Lease[] {
  return [...(own === null ? [] : [own]), ...draining, ...peers];
}

/** Computes the relay addresses. The time grows with the number of leases, so keep the result with the snapshot. */
export function relayAddresses(snapshot: Snapshot): RelayAddresses {
  const leases = allLeases(snapshot);
  const ports = assignPorts(leases.map(leaseKey), snapshot.config.WireGuard?.ListenPort);
  const byBase = new Map(leases.map((lease) => [relayBase(lease), lease]));
  function port(lease: Lease): number {
    const assigned = ports.get(leaseKey(lease));
    if (assigned === undefined) throw new RangeError(`lease ${leaseKey(lease)} is not in the snapshot`);
    return assigned;
  }
  return {
    port,
    endpoint: (relay, target) => ({ ip: relayBase(relay), port: port(target) }),
    relayOf: ({ ip }) => byBase.get(ip) ?? null,
  };
}

/** What the firewall has to know of relays; null if the cluster uses none, or none in this address family. */
export function firewallRelay(snapshot: Snapshot, own: Lease, family: Family): FirewallRelay | null {
  const listenPort = snapshot.config.WireGuard?.ListenPort;
  const isInFamily = (lease: Lease): boolean => ipFamily(relayBase(lease)) === family;
  if (listenPort === undefined || !isInFamily(own) || !usesRelays(snapshot)) return null;
  const { port } = relayAddresses(snapshot);
  const peers = snapshot.peers
    .filter(isInFamily)
    .map((peer) => ({ base: relayBase(peer), port: port(peer) }));
  return { listenPort, peers, isOffered: own.attributes.noRelay !== true };
}

/**
 * Assigns a relay port to each subnet. A subnet's port follows from its number, so it stays while other hosts
 * come and go. Where two subnets want one port, which takes a network of more than 16,384 subnets or a change
 * of the network, the higher one gets the next free port. WireGuard's own port is never assigned, or a
 * relayed packet would look like one that is yet to be relayed.
 */
function assignPorts(subnets: readonly Cidr[], listenPort: number | undefined): ReadonlyMap<Cidr, number> {
  const { first, count } = RELAY_PORTS;
  const ordered = subnets.toSorted((a, b) => compareIp(cidrBase(a), cidrBase(b)));
  const ports = new Map<Cidr, number>();
  const taken = new Set([listenPort]);
  const displaced: [Cidr, number][] = [];
  for (const subnet of ordered) {
    const port = first + Number((ipToBigInt(cidrBase(subnet)) / cidrSize(subnet)) % BigInt(count));
    if (taken.has(port)) displaced.push([subnet, port]);
    else ports.set(subnet, port);
    taken.add(port);
  }
  for (const [subnet, wanted] of displaced) {
    let port = wanted;
    while (taken.has(port)) port = first + ((port + 1 - first) % count);
    ports.set(subnet, port);
    taken.add(port);
  }
  return ports;
}
