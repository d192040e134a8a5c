/**
 * Examines this host for `tsflannel why`: how its kernel and firewall treat packets between an address in its subnet
 * and an address on another host, and whether the local address is in use. Changes nothing and sends a single ping. The
 * result is also sent to other hosts, so it holds no more than `why` needs.
 */

import {
  type Evaluation,
  type HostView,
  type PacketQuery,
  type PacketTrace,
  type RpFilter,
  sendable,
} from '../../api/why.ts';
import { evaluatePacket, type Hook, type Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import type { Packet } from '../../dataplane/firewall/inspection/packet-match.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { isDown } from '../../lib/net/bridges.ts';
import { type Cidr, cidrBase, cidrContains, cidrFamily } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { WIREGUARD_DEVICE } from '../../linux/desired-state.ts';
import type { ForwardingLookup, HostLinks } from '../../linux/netlink/routing/forwarding-lookup.ts';
import { ROUTE_METRIC, ROUTE_PROTOCOL } from '../../linux/ownership.ts';
import { FORWARDING } from '../../linux/proc/sysctl.ts';
import type { System } from '../../linux/system.ts';
import { EPHEMERAL_PORT } from '../host/closed-output.ts';

/** The name, lease and interfaces of this host. */
export interface TracedHost {
  readonly system: System;
  readonly host: string;
  /** The host's subnet in the address family of the traced packets, or its slice of their named network. */
  readonly lease: Cidr;
  /** The mark that tsflannel's tables give these packets, if they give one. */
  readonly mark?: number;
  readonly uplink: string | null;
  /** The device of the tunnel. */
  readonly device: string | null;
  /** The outer addresses and the port of the tunnel; null if there is none. */
  readonly tunnel: {
    readonly own: Ip;
    readonly peer: Ip;
    readonly port: number;
    readonly sourcePort?: number;
  } | null;
  readonly signal: AbortSignal;
}

/** How long a container of this host has to answer a ping. */
const PRESENCE_MS = 700;

/** What has been read of this host before packets are traced. */
interface Host extends TracedHost {
  readonly links: HostLinks;
  readonly rules: Ruleset | null;
  readonly kernel: Pick<ForwardingLookup, 'forwarded' | 'neighbour'>;
  readonly bridge: string | null;
}

/** Examines how this host treats the packets of the query. Throws a KernelError if a lookup fails. */
export async function tracePackets(parts: TracedHost, query: PacketQuery): Promise<HostView> {
  const { src, dst, isTunnelled, port, seenAt } = query;
  const { system, lease, uplink } = parts;
  using kernel = system.openForwardingLookup();
  const isSource = cidrContains(lease, src);
  const own = isSource ? src : dst;
  const links = await kernel.links();
  const bridge = bridgeOf(links, lease, parts.device);
  // Pings first, so that the kernel resolves the neighbour entry whose state is read later.
  const presence = await presenceOf({ ...parts, kernel, links }, bridge, own);
  const rules = await readRules(system, own);
  const host: Host = { ...parts, links, rules, kernel, bridge };
  const link = (name: string | null): HostView['uplink'] => {
    const found = links.links.find((each) => each.name === name);
    return found === undefined
      ? null
      : { name: found.name, up: found.up && !(name === uplink && found.lacksCarrier), mtu: found.mtu };
  };
  const [request, reply] = headersOf(query);
  const conntrack = system.readConntrackUsage();
  const peerIface = isTunnelled ? parts.device : uplink;
  const replyRule = presence === 'host' && !isSource ? ruleAgainst(host, reply, peerIface) : null;
  return {
    host: parts.host,
    uplink: link(uplink),
    bridge: link(bridge),
    forwarding: (await system.sysctls.read(FORWARDING[ipFamily(own)])) === '1',
    rpFilter: uplink === null ? null : await rpFilterOf(system, own, uplink),
    out: await trace(host, isSource ? request : reply, bridge),
    in: await trace(host, isSource ? reply : request, peerIface),
    ...(isTunnelled ? await tunnelEvaluation(host) : { tunnel: null }),
    presence,
    ...(replyRule && { replyRule }),
    ...(conntrack && { conntrack }),
    ...(port && { port }),
    ...(seenAt && { seenOn: interfaceWith(host, seenAt) }),
  };
}

type Header = Omit<Packet, 'in' | 'out'>;

/** The first packet of a ping or a TCP connection, and its reply. */
export function headersOf({ src, dst, port }: PacketQuery): readonly [request: Header, reply: Header] {
  const request = { src, dst, state: 'new' } as const;
  const reply = { src: dst, dst: src, state: 'established' } as const;
  if (port !== undefined)
    return [
      { ...request, protocol: 'tcp', port, sourcePort: EPHEMERAL_PORT },
      { ...reply, protocol: 'tcp', port: EPHEMERAL_PORT, sourcePort: port },
    ];
  const ping = { protocol: ipFamily(dst) === 4 ? 'icmp' : 'icmpv6', port: null } as const;
  return [
    { ...request, ...ping },
    { ...reply, ...ping },
  ];
}

/**
 * The interface with an address of the lease to which containers are connected: not the tunnel device, nor `lo`, which
 * may have the lease's base address. Prefers an interface that is up, because a leftover bridge may have the same subnet.
 */
export function bridgeOf(host: HostLinks, lease: Cidr, device: string | null): string | null {
  const candidates = host.addresses.filter(
    ({ iface, ip }) => cidrContains(lease, ip) && iface !== 'lo' && iface !== device,
  );
  const found = candidates.find(({ iface }) => !isDown(host, iface)) ?? candidates[0];
  return found?.iface ?? null;
}

async function presenceOf(
  { system, links, lease, signal, kernel }: Pick<Host, 'system' | 'links' | 'lease' | 'signal' | 'kernel'>,
  bridge: string | null,
  ip: Ip,
): Promise<HostView['presence']> {
  if (links.addresses.some((each) => each.ip === ip) || ip === cidrBase(lease)) return 'host';
  const source = links.addresses.find(({ iface, ip: on }) => iface === bridge && cidrContains(lease, on))?.ip;
  if (bridge === null || source === undefined) return 'unknown';
  const echo = await system.pingOnce({ source, to: ip, length: null, waitMs: PRESENCE_MS, signal });
  if (echo.kind === 'answered') return 'answers';
  if (echo.kind === 'unable') return 'unknown';
  const { state } = await kernel.neighbour(links, bridge, ip);
  if (state === 'failed') return 'absent';
  // If this host's firewall has dropped the ping, the missing reply says nothing about the container.
  return state === 'answers' && echo.kind !== 'unsent' ? 'present' : 'unknown';
}

export async function readRules({ firewallRules }: System, own: Ip): Promise<Ruleset | null> {
  try {
    return await firewallRules.read(ipFamily(own));
  } catch (error) {
    if (error instanceof TsflannelError) return null;
    throw error;
  }
}

/**
 * The rp_filter that is in effect: the greater of the interface's value and that for all interfaces. Null for IPv6,
 * which has none.
 */
async function rpFilterOf({ sysctls }: System, ip: Ip, iface: string): Promise<RpFilter | null> {
  if (ipFamily(ip) === 6) return null;
  const values = [];
  for (const name of ['all', iface])
    values.push(Number(await sysctls.read(`net/ipv4/conf/${name}/rp_filter`)));
  return (['off', 'strict', 'loose'] as const)[Math.max(...values)] ?? null;
}

async function trace(host: Host, header: Header, iface: string | null): Promise<PacketTrace> {
  const { src, dst } = header;
  const { system, kernel, links } = host;
  const unrouted = {
    forwards: null,
    rpFilter: null,
    route: null,
    refused: null,
    neighbour: null,
    neighbourMac: null,
    behind: null,
  } as const;
  const unknown: Evaluation = { verdict: 'unknown', rule: null };
  if (iface === null) return { iface, ...unrouted, ruling: unknown };
  const found = await kernel.forwarded(links, src, dst, iface);
  const setting = await system.sysctls.read(`net/ipv${ipFamily(dst)}/conf/${iface}/forwarding`);
  const forwards = setting === null ? null : setting === '1';
  const rpFilter = await rpFilterOf(system, dst, iface);
  if (typeof found === 'string')
    return { iface, ...unrouted, forwards, rpFilter, refused: found, ruling: unknown };
  const { protocol, metric, ...route } = found;
  // WireGuard has no neighbours: it finds the peer by the destination.
  const next = route.type === 'unicast' && route.iface !== WIREGUARD_DEVICE ? (route.gateway ?? dst) : null;
  const neighbour =
    next === null || route.iface === null ? null : await kernel.neighbour(links, route.iface, next);
  const hooks: readonly Hook[] = ['prerouting', route.type === 'local' ? 'input' : 'forward'];
  const packet = { ...header, in: iface, out: route.iface, ...(host.mark && { mark: host.mark }) };
  return {
    iface,
    forwards,
    rpFilter,
    route: { ...route, ours: protocol === ROUTE_PROTOCOL && metric === ROUTE_METRIC },
    refused: null,
    neighbour: neighbour?.state ?? null,
    neighbourMac: neighbour?.mac ?? null,
    behind: neighbour?.behind ?? null,
    ruling: sendable(host.rules === null ? unknown : evaluatePacket(host.rules, hooks, packet)),
  };
}

/** What the firewall does to the tunnel's outer packets. A certain drop is reported first, then a possible one. */
async function tunnelEvaluation(host: Host): Promise<Pick<HostView, 'tunnel' | 'tunnelDirection'>> {
  const { tunnel, uplink, lease } = host;
  if (tunnel === null) return { tunnel: null };
  // The outer packets of WireGuard may have another address family than the packets inside.
  const rules =
    ipFamily(tunnel.own) === cidrFamily(lease) ? host.rules : await readRules(host.system, tunnel.own);
  if (rules === null) return { tunnel: { verdict: 'unknown', rule: null } };
  const { own, peer, ...ports } = tunnel;
  const frame = { protocol: 'udp', ...ports, state: 'new' } as const;
  const incoming = evaluatePacket(rules, ['prerouting', 'input'], {
    ...frame,
    src: peer,
    dst: own,
    in: uplink,
    out: null,
  });
  const outgoing = evaluatePacket(rules, ['output'], {
    ...frame,
    src: own,
    dst: peer,
    in: null,
    out: uplink,
  });
  const isOutgoing =
    incoming.verdict === 'pass' || (incoming.verdict !== 'drop' && outgoing.verdict === 'drop');
  return { tunnel: sendable(isOutgoing ? outgoing : incoming), tunnelDirection: isOutgoing ? 'out' : 'in' };
}

/** The rule that certainly drops a packet which this host itself sends; null if there is none. */
function ruleAgainst({ rules }: Host, header: Header, out: string | null): string | null {
  const evaluation = rules && evaluatePacket(rules, ['output'], { ...header, in: null, out });
  return evaluation?.verdict === 'drop' ? sendable(evaluation).rule : null;
}

function interfaceWith({ links, uplink }: Host, address: Ip): NonNullable<HostView['seenOn']> {
  const iface = links.addresses.find(({ ip }) => ip === address)?.iface;
  if (iface === undefined) return 'none';
  return iface === uplink ? 'uplink' : 'other-interface';
}
