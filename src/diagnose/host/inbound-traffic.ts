/** The packets that other hosts send to this host itself, and that its firewall therefore has to accept. Pure. */
import type { Opening, Port } from '../../api/problems/closed-ports.ts';
import { type LeaseSnapshot, subnetOf } from '../../cluster/state/leases/lease.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import { type NetworkConfig, networkFamilies, subnetRange } from '../../config/network-config.ts';
import { type HostInterface, hostAddress } from '../../dataplane/interface/interface-selection.ts';
import { transitLayout } from '../../dataplane/transit/layout.ts';
import { tunnelOf } from '../../dataplane/tunnels/tunnel-of.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { type Cidr, cidrBase, hostCidr } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily, maskIp } from '../../lib/net/ip.ts';
import { uplinksOf } from '../../lib/net/uplinks.ts';

/** The most senders that are checked, because each costs a pass over the rules for each port. */
const SENDERS_MAX = 32;
/** Hosts whose addresses share a prefix of this length are likely to meet the same rules. */
const SITE_PREFIX: Readonly<Record<Family, number>> = { 4: 24, 6: 64 };

export interface Sender {
  readonly ip: Ip;
  /** The range to open for this sender, unless it is on this host's link; null if its address may change. */
  readonly range: Cidr | null;
}

/** The packets for one address of this host. */
export interface InboundTraffic extends Pick<Opening, 'isTransit' | 'ports'> {
  readonly to: Ip;
  readonly ifaces: readonly string[];
  /** A sample of the hosts that send the packets; empty while no other host is known. */
  readonly senders: readonly Sender[];
}

/**
 * The traffic that this host has to accept, with the agents' packets first. `expected` has the addresses of `init
 * --peers`, which are taken as the senders until another host has joined.
 */
export function inboundTrafficOf(
  snapshot: LeaseSnapshot<NetworkConfig>,
  host: HostInterface,
  agentPort: number,
  expected: readonly Ip[],
): readonly InboundTraffic[] {
  const tunnel = tunnelOf(snapshot.config);
  const dialsOut = tunnel?.isEncrypted === true && snapshot.own?.attributes.behindNat === true;
  if (dialsOut) return transitTraffic(snapshot, host);
  const families = networkFamilies(snapshot.config);
  const direct = families.flatMap((family, index) => {
    const hasTunnel = tunnel !== null && families.some((inner) => tunnel.outerFamily(inner) === family);
    const ports: readonly Port[] = [
      ...(index === 0 && agentPort !== 0 ? [tcp(agentPort), udp(agentPort)] : []),
      ...(hasTunnel ? [udp(tunnel.port)] : []),
    ];
    const to = hostAddress(host, family);
    if (to === null) return [];
    const others = expected.filter((ip) => ipFamily(ip) === family && ip !== to);
    const senders =
      snapshot.peers.length > 0
        ? peerSenders(snapshot, family)
        : others.map((ip) => ({ ip, range: hostCidr(ip) }));
    return { to, ifaces: uplinksOf(host), ports, senders: sampleOf(senders) };
  });
  return [...direct, ...transitTraffic(snapshot, host)];
}

/** Adds hosts that have yet to join, so that the advice to a joining host admits them too. */
export function withAwaitedHosts(
  all: readonly InboundTraffic[],
  awaited: readonly Ip[],
): readonly InboundTraffic[] {
  return all.map((inbound) => {
    const { to, senders, isTransit } = inbound;
    if (isTransit) return inbound;
    const added = awaited.filter((ip) => ipFamily(ip) === ipFamily(to) && ip !== to);
    return {
      ...inbound,
      senders: sampleOf([...senders, ...added.map((ip) => ({ ip, range: hostCidr(ip) }))]),
    };
  });
}

function peerSenders({ peers }: LeaseSnapshot<NetworkConfig>, family: Family): readonly Sender[] {
  return peers.flatMap((lease) => {
    const { publicIp, publicIpv6, behindNat } = lease.attributes;
    const ip = family === 4 ? publicIp : publicIpv6;
    if (lease.state !== 'active' || subnetOf(lease, family) === null) return [];
    if (ip === null || isPlaceholder(ip)) return [];
    return { ip, range: behindNat ? null : hostCidr(ip) };
  });
}

/** Up to `SENDERS_MAX` of the senders, starting with one of each site. */
function sampleOf(senders: readonly Sender[]): readonly Sender[] {
  const sites = groupBy(senders, ({ ip }) => maskIp(ip, SITE_PREFIX[ipFamily(ip)]));
  const firsts = [...sites.values()].map(([first]) => first);
  return [...new Set([...firsts, ...senders])].slice(0, SENDERS_MAX);
}

/**
 * The packets of the tunnel for forwarded ports, which runs inside the container network, on whichever path
 * leads to the peer.
 */
function transitTraffic(
  snapshot: LeaseSnapshot<NetworkConfig>,
  host: HostInterface,
): readonly InboundTraffic[] {
  const layout = transitLayout(snapshot);
  const range = subnetRange(snapshot.config, 4)?.network;
  if (layout === null || range === undefined) return [];
  const tunnel = tunnelOf(snapshot.config);
  const ifaces = [...(tunnel?.isMandatory ? [] : uplinksOf(host)), ...(tunnel ? [tunnel.device(4)] : [])];
  const senders = layout.peers.slice(0, SENDERS_MAX).map(({ subnet }) => ({ ip: cidrBase(subnet), range }));
  return [{ to: layout.device.local, ifaces, ports: [udp(layout.device.port)], senders, isTransit: true }];
}

function tcp(port: number): Port {
  return { protocol: 'tcp', port };
}

function udp(port: number): Port {
  return { protocol: 'udp', port };
}
