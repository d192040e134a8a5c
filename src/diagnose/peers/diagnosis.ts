/**
 * Decides why no path to a peer works. Pure. `status`, `doctor` and `why` all report this one diagnosis. A fault is named
 * only if an observation supports it, and the network between the hosts is blamed last.
 */
import type { ClosedPorts } from '../../api/problems/closed-ports.ts';
import type { RelayCandidate } from '../../api/problems/nat-fault.ts';
import type { NatHost, PeerFault, TunnelPort } from '../../api/problems/peer-fault.ts';
import { listPaths, tunnelStatus } from '../../api/status.ts';
import type { HostView, PathsToPeer } from '../../api/why.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import { type Family, type Ip, ipFamily } from '../../lib/net/ip.ts';
import { type DropsToPeer, onlyProbesDrop } from '../host/closed-output.ts';
import { conntrackFault } from '../host/conntrack.ts';

/** What the leases say about one of the two hosts. Addresses are in the family of the packets between the hosts. */
export interface PathEnd {
  readonly host: string;
  readonly announced: Ip | null;
  /** The address on its interface, which differs from `announced` behind NAT. */
  readonly local: Ip | null;
  /** True if `announced` was observed and not configured, so that no port is known to be forwarded to the host. */
  readonly behindNat?: boolean;
}

/** What an examination has found out about one of the two hosts. */
export interface EndEvidence {
  /** The address at which the other agent is connected to this one; null if unknown. */
  readonly seenAt: Ip | null;
  /** How the host treats probes and the tunnel; null if it did not say. */
  readonly view: HostView | null;
  /** The ports that the host's firewall closes. Known only for the local host, if it drops the tunnel's packets. */
  readonly closedPorts?: readonly ClosedPorts[];
}

export interface PeerEvidence {
  /** Whether the peer's agent responded; null if it could not be contacted for lack of a leader. */
  readonly agentResponds: boolean | null;
  readonly here: EndEvidence;
  readonly there: EndEvidence;
}

/** A subnet of a peer to which no path works. */
export interface Outage {
  readonly here: PathEnd;
  readonly there: PathEnd;
  readonly paths: PathsToPeer;
  readonly tunnel: (TunnelPort & { readonly isEncrypted: boolean }) | null;
  /** The family of the packets between the hosts. */
  readonly family: Family;
  /** True if the peer's subnet in the other address family is reachable, which proves that the host is up. */
  readonly isOtherFamilyUp: boolean;
  /** True if this host has no route to the peer's announced address. */
  readonly isUnrouted?: boolean;
  /** The members that could relay between the hosts; left out unless both are behind NAT. */
  readonly relays?: readonly RelayCandidate[];
  /** What this host's firewall drops of its own packets to the peer. */
  readonly outgoing?: DropsToPeer;
  /** What the examination of both hosts has found; null until they have been examined. */
  readonly evidence: PeerEvidence | null;
}

export function diagnoseOutage(outage: Outage): PeerFault {
  const { there, paths, evidence } = outage;
  const { host, announced } = there;
  if (announced !== null && isPlaceholder(announced)) return { kind: 'address-taken', host };
  if (paths.wireguard?.publicKey === null) return { kind: 'no-key', host };
  return (
    attachmentFault(outage) ??
    outgoingFault(outage) ??
    (evidence && hostFault(outage, evidence)) ??
    noPath(outage) ??
    (evidence && natFault(outage, evidence)) ??
    (evidence && networkFault(outage, evidence)) ?? { kind: 'unexamined', host, reason: paths.reason }
  );
}

/** Whether every path is impossible or has stopped responding. */
export function isCutOff(paths: PathsToPeer): boolean {
  return listPaths(paths).every(({ path }) => path?.state === 'dead' || path?.state === 'impossible');
}

type End = PathEnd & EndEvidence;

/**
 * A fault that keeps packets for the peer from leaving this host. The link state is checked before the route, because
 * an interface that is down has no routes either.
 */
function attachmentFault({ here, there, isUnrouted, evidence }: Outage): PeerFault | null {
  const uplink = evidence?.here.view?.uplink;
  if (uplink?.up === false) return { kind: 'link-down', host: here.host, iface: uplink.name };
  if (!isUnrouted || there.announced === null) return null;
  return { kind: 'no-route', host: here.host, peer: there.host, address: there.announced };
}

/**
 * A fault in this host's firewall rules for outgoing packets. If the rules drop only the probes, the lack of replies
 * proves nothing, so any other fault is reported only with evidence that needs no probe.
 */
function outgoingFault(outage: Outage): PeerFault | null {
  const { here, there, tunnel, outgoing } = outage;
  const { host } = here;
  const drops = outgoing?.path?.tunnel ?? [];
  if (tunnel !== null && drops[0] !== undefined) {
    const { rule } = drops[0];
    return {
      kind: 'tunnel-rule',
      host,
      tunnel,
      rule,
      direction: 'out',
      other: there.announced,
      closed: null,
      drops,
    };
  }

  const drop = onlyProbesDrop(outgoing?.path);
  return (
    drop && (faultWithoutProbes(outage) ?? { kind: 'probe-rule', host, rule: drop.rule, isOutgoing: true })
  );
}

/** A fault that the examination of the two hosts shows without any probe. */
function faultWithoutProbes(outage: Outage): PeerFault | null {
  const { evidence, outgoing, isOtherFamilyUp } = outage;
  if (evidence === null) return null;
  const here: End = { ...outage.here, ...evidence.here };
  const there: End = { ...outage.there, ...evidence.there };

  const canConnect = !outgoing?.agent.some(({ accept }) => accept.protocol === 'tcp');
  if (evidence.agentResponds === false && canConnect && !isOtherFamilyUp)
    return { kind: 'host-down', host: there.host, address: there.announced };
  // Only a rule against VXLAN is certain to cut the tunnel: WireGuard's packets may pass as replies.
  const usesVxlan = outgoing?.kind === 'vxlan';
  return (
    conntrackFault(here.view) ??
    conntrackFault(there.view) ??
    (usesVxlan ? tunnelRule(outage, there, here) : null) ??
    wrongAddress(here, there) ??
    wrongAddress(there, here)
  );
}

/** A fault in the firewall or the announced address of one of the hosts. */
function hostFault(outage: Outage, evidence: PeerEvidence): PeerFault | null {
  const here: End = { ...outage.here, ...evidence.here };
  const there: End = { ...outage.there, ...evidence.there };
  const fullTable = conntrackFault(here.view) ?? conntrackFault(there.view);
  if (fullTable !== null) return fullTable;
  if (evidence.agentResponds !== true) return needsOpenPort(outage) ? tunnelRule(outage, here, there) : null;
  return (
    tunnelRule(outage, here, there) ??
    tunnelRule(outage, there, here) ??
    (haveAgentsProbed(evidence) ? null : (probeRule(here) ?? probeRule(there))) ??
    wrongAddress(here, there) ??
    wrongAddress(there, here)
  );
}

/**
 * Whether both agents can send UDP probes to each other, and would receive them ahead of their firewalls. Only then
 * does the lack of replies show that packets are lost between the hosts: a ping can be suppressed in too many ways.
 */
function haveAgentsProbed({ here, there }: PeerEvidence): boolean {
  return here.view?.hasAgentProbes === true && there.view?.hasAgentProbes === true;
}

/**
 * Whether traffic to the peer needs an open tunnel port, so that a closed port explains the outage even if the peer
 * is down as well. In other cases the port may always have been closed without harm: the direct path does not need
 * it, and WireGuard's replies pass a stateful firewall.
 */
function needsOpenPort({ paths, tunnel }: Outage): boolean {
  return paths.direct?.state === 'impossible' && tunnel?.isEncrypted === false;
}

function tunnelRule(
  { tunnel }: Outage,
  { host, view, behindNat, closedPorts }: End,
  peer: End,
): PeerFault | null {
  if (tunnel === null || view?.tunnel?.verdict !== 'drop' || view.tunnel.rule === null) return null;
  const direction = view.tunnelDirection ?? 'in';
  // WireGuard connects outwards from behind NAT, and the replies pass a firewall that drops new packets.
  if (behindNat && tunnel.isEncrypted && direction === 'in') return null;

  const hasTunnelPort = ({ openings }: ClosedPorts): boolean =>
    openings.some(({ ports, isTransit }) => !isTransit && ports.some(({ port }) => port === tunnel.port));
  const closed = closedPorts?.filter(hasTunnelPort) ?? null;
  const other = peer.behindNat ? null : peer.announced;
  return { kind: 'tunnel-rule', host, tunnel, rule: view.tunnel.rule, direction, other, closed };
}

function probeRule({ host, view }: End): PeerFault | null {
  const { verdict, rule = null } = view?.in.ruling ?? {};
  return verdict === 'drop' && rule !== null ? { kind: 'probe-rule', host, rule } : null;
}

function wrongAddress(
  { host, announced, local, seenAt, view, behindNat }: End,
  other: End,
): PeerFault | null {
  // The agent of a host behind NAT corrects its address by itself.
  if (behindNat) return null;
  if (announced === null || local === null || seenAt === null) return null;
  if (seenAt === announced || ipFamily(seenAt) !== ipFamily(announced)) return null;
  // A connection may use any address of the right interface, and that does no harm.
  if (seenAt === local || view?.seenOn === 'uplink') return null;
  const isLocal = view?.seenOn === undefined ? null : view.seenOn === 'other-interface';
  return { kind: 'wrong-address', host, other: other.host, announced, local, seenAt, isLocal };
}

function noPath({ there, paths, tunnel }: Outage): PeerFault | null {
  const all = listPaths(paths).map(({ path }) => path);
  if (!all.every((path) => path?.state === 'impossible')) return null;
  const reason = [...new Set(all.flatMap((path) => path?.reason ?? []))].join(', and ');
  return { kind: 'no-path', host: there.host, reason, hasTunnel: tunnel !== null };
}

/** The fault between hosts of an encrypted cluster of which at least one is behind NAT; null for other hosts. */
function natFault(outage: Outage, evidence: PeerEvidence): PeerFault | null {
  const { here, there, tunnel, relays = [], isOtherFamilyUp } = outage;
  // One tunnel carries both families, so NAT cannot cut off only one.
  if (tunnel?.isEncrypted !== true || isOtherFamilyUp || evidence.agentResponds === false) return null;
  if (!here.behindNat && !there.behindNat) return null;
  const [inner, outer] = here.behindNat ? [here, there] : [there, here];
  const suspect = suspectRule(here.host, evidence.here) ?? suspectRule(there.host, evidence.there);
  const pair = { host: inner.host, peer: outer.host, port: tunnel.port, suspect };
  const isPeerUp = evidence.there.view !== null;
  const isOpen = (here.behindNat ? evidence.there : evidence.here).view?.isReachedThroughNat === true;
  if (!outer.behindNat)
    return haveAgentsProbed(evidence)
      ? { kind: isOpen ? 'outgoing-udp-blocked' : 'public-port-closed', ...pair }
      : null;
  // Report a missing relay even if the peer did not respond: without a relay, the peer often cannot be queried at all.
  const hasRelay = relays.some(({ state }) => state === 'up');
  return isPeerUp || !hasRelay ? { kind: 'no-relay', ...pair, candidates: relays } : null;
}

/** The fault that remains if nothing is wrong on the hosts; null if there is too little evidence for that. */
function networkFault(outage: Outage, evidence: PeerEvidence): PeerFault | null {
  const { here, there, paths, tunnel, family, isOtherFamilyUp } = outage;
  if (!isOtherFamilyUp && evidence.agentResponds === false)
    return { kind: 'host-down', host: there.host, address: there.announced };
  if (!isOtherFamilyUp && evidence.there.view === null) return null;
  const pair = { host: here.host, peer: there.host, only: isOtherFamilyUp ? family : null } as const;
  const suspect = suspectRule(here.host, evidence.here) ?? suspectRule(there.host, evidence.there);
  const hasTunnel = tunnel !== null && tunnelStatus(paths).path?.state !== 'impossible';
  const replyRule = evidence.there.view?.replyRule;
  if (!haveAgentsProbed(evidence))
    return {
      kind: 'no-ping-reply',
      ...pair,
      tunnel: hasTunnel ? tunnel : null,
      ...(replyRule && { replyRule }),
    };
  if (!hasTunnel) return { kind: 'direct-blocked', ...pair };
  const nat = [here, there].flatMap(translated);
  const encryption = nat.length > 0 && !tunnel.isEncrypted && { needsEncryption: true };
  return { kind: 'tunnel-blocked', ...pair, tunnel, nat, ...encryption, suspect };
}

function suspectRule(host: string, { view }: EndEvidence): { host: string; rule: string } | null {
  const rule = view?.tunnel?.rule;
  return rule == null ? null : { host, rule };
}

function translated({ host, local, announced }: PathEnd): readonly NatHost[] {
  return local === null || announced === null || local === announced ? [] : [{ host, local, announced }];
}
