/**
 * A lease: which host owns which subnets, until when, and what its peers need to reach it. Leases are replicated
 * through the log, and only the state machine makes or changes one. They expire in cluster time, which is also defined
 * here. Pure.
 */

import { MTU_MAX, VNI_MAX, VNI_MIN } from '../../../config/limits.ts';
import { type NetworkConfig, subnetRange } from '../../../config/network-config.ts';
import { rangeHolds } from '../../../config/subnet-range.ts';
import type { Brand } from '../../../lib/net/brand.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip } from '../../../lib/net/ip.ts';
import { parseMac } from '../../../lib/net/mac.ts';
import { isWireguardKey } from '../../../lib/net/wireguard-key.ts';
import {
  canonical,
  cidr,
  DecodeError,
  flag,
  integer,
  ip,
  nullable,
  object,
  oneOf,
  optional,
  type Parsed,
  type Parser,
  text,
} from '../../../lib/text/strict-json.ts';
import { nodeId } from '../members/node-id.ts';
import type { NetworksView } from '../networks/named-network.ts';
import type { PortsView } from '../ports/forwarded-ports.ts';

/**
 * The cluster's own time in milliseconds. It advances with the leader's monotonic clock, and the leader stamps it into
 * every command. Wall clocks serve only to estimate how long all voters were switched off (src/cluster/time/downtime.ts).
 */
export type ClusterTime = Brand<number, 'ClusterTime'>;

export const clusterTime = integer(0) as Parser<ClusterTime>;

export function toClusterTime(ms: number): ClusterTime {
  if (!Number.isSafeInteger(ms) || ms < 0) throw new RangeError(`cluster time out of range: ${ms}`);
  return ms as ClusterTime;
}

export function addTime(time: ClusterTime, ms: number): ClusterTime {
  return toClusterTime(Math.min(time + ms, Number.MAX_SAFE_INTEGER));
}

/** A cluster time from the log, and the reading of the local monotonic clock when that time was seen. */
export interface TimeAnchor {
  readonly time: ClusterTime;
  readonly monotonicMs: number;
}

/** The cluster time at a reading of the local monotonic clock. Never earlier than the anchor. */
export function clusterTimeAt(anchor: TimeAnchor, monotonicMs: number): ClusterTime {
  return toClusterTime(anchor.time + Math.max(0, Math.floor(monotonicMs - anchor.monotonicMs)));
}

/**
 * Moves the anchor forward to a timestamp from the log. An earlier timestamp is ignored, so cluster time never goes
 * back.
 */
export function observeStamp(anchor: TimeAnchor, stamp: ClusterTime, monotonicMs: number): TimeAnchor {
  const now = clusterTimeAt(anchor, monotonicMs);
  return stamp > now ? { time: stamp, monotonicMs } : anchor;
}

/** The VXLAN device of a host, with the key names that flannel publishes in its BackendData. */
export const vxlanData = object({
  VNI: integer(VNI_MIN, VNI_MAX),
  VtepMAC: canonical('MAC address', parseMac),
});
export type VxlanData = Parsed<typeof vxlanData>;

function wireguardKey(value: unknown): string {
  if (typeof value !== 'string' || !isWireguardKey(value)) throw new DecodeError('not a WireGuard key');
  return value;
}

/** The WireGuard key of a host. Nothing in this record is secret. */
export const wireguardData = object({
  publicKey: wireguardKey,
  /** The salt with which the host derives its private key from its identity key; null for a key that flannel made. */
  salt: nullable(text(/^[0-9a-f]{32}$/)),
});
export type WireguardData = Parsed<typeof wireguardData>;

/** The properties of the host that owns a lease. They may change while the subnet stays. */
export const leaseAttributes = object({
  /** The IPv4 address that peers send to, as next hop or as outer destination. Null in a network without IPv4. */
  publicIp: nullable(ip),
  /** The address that peers send IPv6 packets to; null in a network without IPv6. */
  publicIpv6: nullable(ip),
  /** The IPv4 address on the interface itself; differs from publicIp behind NAT. */
  interfaceIp: nullable(ip),
  linkMtu: integer(1, MTU_MAX),
  backendType: oneOf('host-gw', 'vxlan', 'alloc'),
  /** The VXLAN device that carries IPv4; null if there is none. */
  backendData: nullable(vxlanData),
  /** The VXLAN device that carries IPv6; left out if there is none. */
  backendV6Data: optional(vxlanData),
  /** The host's WireGuard key; left out in a network without encryption. */
  wireguard: optional(wireguardData),
  /** Set if the public address was observed, not configured: other hosts may share it, and it may change. */
  behindNat: flag,
  /** Set by `--no-relay`: the host does not relay packets between other hosts. */
  noRelay: flag,
});
export type LeaseAttributes = Parsed<typeof leaseAttributes>;

/** The right of a host to its subnets: one in each address family of the network. */
export const lease = object({
  /** The IPv4 subnet; null in a network without IPv4, and in a draining lease that has only its IPv6 subnet left. */
  subnet: nullable(cidr),
  /** The IPv6 subnet; null in a network without IPv6. Never null together with `subnet`. */
  ipv6Subnet: nullable(cidr),
  nodeId,
  attributes: leaseAttributes,
  /**
   * `absent`: the lease has expired or its host was removed. `draining`: the host has moved to another subnet, and
   * containers may still use this one. In every state the lease stays with its host and is routed.
   */
  state: oneOf('active', 'absent', 'draining'),
  expiresAt: clusterTime,
});
export type Lease = Parsed<typeof lease>;

/** How long a lease lasts without a renewal, as in flannel. An expired lease is marked absent, not taken away. */
export const LEASE_LIFETIME_MS = 24 * 3_600_000;

/** The active leases whose lifetime has ended. The leader proposes `mark-absent` for them. */
export function expiredLeases(leases: Iterable<Lease>, now: ClusterTime): readonly Lease[] {
  return [...leases].filter((lease) => isExpired(lease, now));
}

export function isExpired(lease: Lease, now: ClusterTime): boolean {
  return lease.state === 'active' && lease.expiresAt <= now;
}

/** One address family of a lease: its subnet, the address that packets for it go to, and the VXLAN device there. */
export interface LeaseSide {
  readonly family: Family;
  readonly subnet: Cidr;
  readonly publicIp: Ip;
  readonly vxlan: VxlanData | null;
}

/** The part of a lease for one address family. Null if the lease has no subnet or no public address in that family. */
export function leaseSide({ subnet, ipv6Subnet, attributes }: Lease, family: Family): LeaseSide | null {
  const { publicIp, publicIpv6, backendData, backendV6Data } = attributes;
  if (family === 4) return subnet && publicIp && { family, subnet, publicIp, vxlan: backendData };
  return (
    ipv6Subnet &&
    publicIpv6 && { family, subnet: ipv6Subnet, publicIp: publicIpv6, vxlan: backendV6Data ?? null }
  );
}

export function subnetOf(lease: Pick<Lease, 'subnet' | 'ipv6Subnet'>, family: Family): Cidr | null {
  return family === 4 ? lease.subnet : lease.ipv6Subnet;
}

/** The subnets of a lease, IPv4 first. */
export function subnetsOf({ subnet, ipv6Subnet }: Pick<Lease, 'subnet' | 'ipv6Subnet'>): readonly Cidr[] {
  if (subnet === null) return ipv6Subnet === null ? [] : [ipv6Subnet];
  return ipv6Subnet === null ? [subnet] : [subnet, ipv6Subnet];
}

/**
 * The key of a lease in the state and in commands: its IPv4 subnet, or else its IPv6 subnet. No two leases share it.
 */
export function leaseKey(lease: Pick<Lease, 'subnet' | 'ipv6Subnet'>): Cidr {
  const key = lease.subnet ?? lease.ipv6Subnet;
  if (key === null) throw new TypeError('the lease has no subnet');
  return key;
}

/** True if the lease has a subnet in exactly the families of the network, each within the configured range. */
export function leaseFits(config: NetworkConfig, lease: Pick<Lease, 'subnet' | 'ipv6Subnet'>): boolean {
  return FAMILIES.every((family) => {
    const range = subnetRange(config, family);
    const subnet = subnetOf(lease, family);
    if (range === null || subnet === null) return range === null && subnet === null;
    return rangeHolds(range, subnet);
  });
}

/** Everything that the data plane of one host needs from the replicated state. A change replaces the whole value. */
export interface LeaseSnapshot<Config> {
  /** The log index at which the snapshot was taken. */
  readonly index: number;
  readonly config: Config;
  readonly own: Lease | null;
  /** The leases that this host moves away from while containers still use them; left out if there are none. */
  readonly draining?: readonly Lease[];
  readonly peers: readonly Lease[];
  /** The addresses of all hosts with a lease, including this one, except those behind NAT. The firewall trusts them. */
  readonly memberIps: readonly Ip[];
  /** The named networks; left out if there are none. */
  readonly networks?: NetworksView;
  /** The forwarded ports; left out if there are none. */
  readonly ports?: PortsView;
  /** Whether containers keep flannel's MTU. Set on a Kubernetes node with `--flannel-cni`. */
  readonly keepsFlannelMtu?: true;
  /** Whether the host uses flannel's firewall rules. Set on a Kubernetes node with `--flannel-rules`. */
  readonly keepsFlannelRules?: true;
}

/** The subnets in which this host may have containers: those of its lease, and those that it is draining. */
export function ownSubnets(
  snapshot: Pick<LeaseSnapshot<unknown>, 'own' | 'draining'> | null,
): readonly Cidr[] {
  const { own = null, draining = [] } = snapshot ?? {};
  return (own === null ? draining : [own, ...draining]).flatMap(subnetsOf);
}
