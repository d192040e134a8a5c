/**
 * Finds the firewall rules that drop this host's own packets to a peer: the probes, the tunnel's packets, and the
 * agent's connections. The packets of containers are forwarded, and do not meet these rules. A rule counts only if it
 * is certain to drop the packet, or if it may drop a probe that the kernel has refused to send. Pure.
 */
import type { PathKind } from '../../api/path-kinds.ts';
import type { Accept, OutgoingDrop, Purpose } from '../../api/problems/closed-output.ts';
import { evaluatePacket, type Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import {
  type EvaluatedDrop,
  firstPacketTo,
  type OutgoingPacket,
  outgoingDrops,
} from '../../dataplane/firewall/inspection/outgoing-drops.ts';
import type { Tunnel } from '../../dataplane/tunnels/tunnel.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily } from '../../lib/net/ip.ts';
import { VXLAN_SOURCE_PORTS } from '../../linux/netlink/routing/requests.ts';
import { AGENT_PROBES, type ProbeRouting } from '../../linux/probes/probe-routing.ts';

/** A typical source port of a TCP client on Linux. */
export const EPHEMERAL_PORT = 45_000;

export type RulesByFamily = ReadonlyMap<Family, Ruleset>;
export type Drops = readonly (EvaluatedDrop & { readonly purpose: Purpose })[];

/** The addresses and the interface of packets to a peer. */
export interface Way {
  readonly src: Ip;
  readonly dst: Ip;
  readonly out: string;
  /** The destinations for the accept rule that the advice suggests; null if the peer's address may change. */
  readonly range: Cidr | null;
}

/** What this host's firewall does to the packets of one path. */
export interface PathDrops {
  /** The drops of the probes; empty unless no kind of probe can leave. */
  readonly probes: Drops;
  /** The drops of the tunnel's outgoing packets. */
  readonly tunnel: Drops;
  /** What the rules do to the containers' packets: those of the tunnel, in either direction. A direct path is `open`. */
  readonly passage: 'open' | 'closed' | 'unsure';
}

/** What this host's firewall drops on the way to one subnet of a peer. */
export interface DropsToPeer {
  /** The path in use. */
  readonly kind: PathKind | null;
  /** The drops on that path; undefined if it has not been checked. */
  readonly path: PathDrops | undefined;
  readonly agent: Drops;
}

/**
 * The rules that drop a path's probes. Empty if pings can leave, or if `hasAgentProbes` is set and the UDP probes to
 * the peer's agent can leave. `isRefused` says that the kernel has refused to send the last probe.
 */
export function probeDrops(
  rules: RulesByFamily,
  way: Way,
  routing: ProbeRouting,
  hasAgentProbes: boolean,
  isRefused = false,
): Drops {
  // The other bits of the mark are unknown, because a foreign rule may set them.
  const ping = { ...way, ...firstPacketTo(way.dst), mark: ipFamily(way.dst) === 6 ? routing.mark : 0 };
  const ofPings = dropsFor(rules, 'probes', ping, { to: way.range }, isRefused);
  if (ofPings.length === 0 || !hasAgentProbes) return ofPings;

  const ports = { sourcePort: AGENT_PROBES.sourcePort, port: routing.port };
  const agentProbe = { ...ping, protocol: 'udp', ...ports } as const;
  const ofAgent = dropsFor(rules, 'probes', agentProbe, { to: way.range, ...ports }, isRefused);
  return ofAgent.length === 0 ? [] : [...ofPings, ...ofAgent];
}

/** The drops of the tunnel's outer packets. `state` is `established` if the peer has opened a WireGuard connection. */
export function tunnelDrops(
  rules: RulesByFamily,
  way: Way,
  tunnel: Pick<Tunnel, 'port' | 'isEncrypted'>,
  state: OutgoingPacket['state'],
): Omit<PathDrops, 'probes'> {
  const { port, isEncrypted } = tunnel;
  const packet = { ...way, protocol: 'udp', sourcePort: tunnelSourcePort(tunnel), port, state } as const;
  const incoming = { ...packet, src: way.dst, dst: way.src, in: way.out, out: null };
  const ruleset = rules.get(ipFamily(way.dst));
  if (ruleset === undefined) return { tunnel: [], passage: 'unsure' };

  const verdicts = [
    evaluatePacket(ruleset, ['output'], { ...packet, in: null }),
    // Incoming packets are checked only for VXLAN, because WireGuard's replies pass a firewall that drops new packets.
    ...(isEncrypted ? [] : [evaluatePacket(ruleset, ['prerouting', 'input'], incoming)]),
  ].map(({ verdict }) => verdict);
  const unlessClosed = verdicts.every((verdict) => verdict === 'pass') ? 'open' : 'unsure';
  return {
    tunnel: dropsFor(rules, 'tunnel', packet, { to: way.range, port }),
    passage: verdicts.includes('drop') ? 'closed' : unlessClosed,
  };
}

/** A source port of the tunnel's outer packets. */
export function tunnelSourcePort({ isEncrypted, port }: Pick<Tunnel, 'port' | 'isEncrypted'>): number {
  return isEncrypted ? port : VXLAN_SOURCE_PORTS.low;
}

/** The drops of new connections to the peer's agent. */
export function agentDrops(rules: RulesByFamily, way: Way, port: number): Drops {
  const tcp = { ...way, ...firstPacketTo(way.dst, port), sourcePort: EPHEMERAL_PORT };
  const udp = { ...tcp, protocol: 'udp', sourcePort: port } as const;
  return [tcp, udp].flatMap((packet) => dropsFor(rules, 'agent', packet, { to: way.range, port }));
}

/**
 * The rule that drops a path's probes while containers can still use the path; null if there is none, or the tunnel is
 * blocked too. The kernel never reports the drop of a tunnel's outer packet. So a rule that only may drop the probes,
 * and thus may drop those packets as well, counts only if they certainly pass.
 */
export function onlyProbesDrop(path: PathDrops | undefined): OutgoingDrop | null {
  if (path === undefined || path.passage === 'closed') return null;
  return path.probes.find(({ isCertain }) => isCertain || path.passage === 'open') ?? null;
}

function dropsFor(
  rules: RulesByFamily,
  purpose: Purpose,
  packet: OutgoingPacket,
  scope: Omit<Accept, 'family' | 'protocol'>,
  isRefused = false,
): Drops {
  const ruleset = rules.get(ipFamily(packet.dst));
  const drops = ruleset === undefined ? [] : outgoingDrops(ruleset, packet, scope, isRefused);
  return drops.filter(({ isCertain }) => isCertain || isRefused).map((drop) => ({ ...drop, purpose }));
}
