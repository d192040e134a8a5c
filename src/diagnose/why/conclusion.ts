/**
 * Draws the conclusion of `tsflannel why` from the observations about an address: it is reachable, or it is not for a
 * named cause, or the cause is unknown. Pure. A cause is named only if an observation proves it. A fault that cuts off
 * the whole peer comes first; of other faults, the one nearest to the sender is named.
 */

import { brokenBridgeCause } from '../../api/problems/bridge-fault.ts';
import {
  CAUSES,
  consideringClosedAddress,
  INCONCLUSIVE,
  NO_VIEW,
  type Place,
  peerConclusion,
  works,
} from '../../api/problems/conclusions.ts';
import { replyConclusion } from '../../api/problems/container-conclusions.ts';
import type { PeerFault } from '../../api/problems/peer-fault.ts';
import { relayedBy, relayInUse } from '../../api/relayed.ts';
import { isPathUp, listPaths } from '../../api/status.ts';
import type { Conclusion, HostView, PacketTrace, WhyObservations } from '../../api/why.ts';
import { ipFamily } from '../../lib/net/ip.ts';
import { conntrackFault, isConntrackNearlyFull } from '../host/conntrack.ts';

/**
 * Concludes whether the address is reachable, and if not, why. `outage` is the diagnosis of the peer that
 * holds the address; null unless all paths to it have failed.
 */
export function conclude(facts: WhyObservations, outage: PeerFault | null = null): Conclusion {
  const { host, here, there } = facts;
  const views = [here, there?.kind === 'view' ? there.view : null].filter((view) => view !== null);
  // Report a full conntrack table first: it drops packets at random, which makes all other tests unreliable.
  const [fullTable] = views.flatMap((view) => conntrackFault(view) ?? []);
  if (fullTable !== undefined) return peerConclusion(fullTable, host);
  const conclusion = concludeByOwner(facts, outage);
  const warnings = views
    .filter(({ conntrack }) => conntrack !== undefined && isConntrackNearlyFull(conntrack))
    .map((view) => `The conntrack table of ${view.host} is nearly full.`);
  if (conclusion.kind === 'cause') return conclusion;
  return { ...conclusion, text: [conclusion.text, ...warnings].join(' ') };
}

function concludeByOwner(facts: WhyObservations, outage: PeerFault | null): Conclusion {
  const { ip, owner, here } = facts;
  switch (owner.kind) {
    case 'outside':
      return CAUSES.outside(ip, owner.networks, owner.allowedBy);
    case 'none':
      return CAUSES.noLease(ip, owner.reservedFor);
    case 'own':
      return here === null ? INCONCLUSIVE.kernelUnreadable(ip) : concludeLocal(facts, here);
    case 'peer':
      return here === null
        ? INCONCLUSIVE.kernelUnreadable(ip)
        : concludeRemote(facts, here, owner.name, outage);
  }
}

function concludeLocal(facts: WhyObservations, view: HostView): Conclusion {
  const { ip, host, port } = facts;
  const { bridge, presence } = view;
  const place = { host, side: 'here' } as const;
  if (bridge === null && presence !== 'host') return CAUSES.noBridge(place);
  const isUp = presence === 'host' || presence === 'answers';
  if (port?.state === 'open')
    return works('local', `${ip} is on this host, and accepts connections to TCP port ${port.number}.`);
  if (port?.state === 'closed') return CAUSES.portClosed(host, ip, port.number);
  if (!isUp) return containerFault(facts, place, view) ?? INCONCLUSIVE.noReply(host, ip);
  if (port !== undefined) return CAUSES.portFiltered(host, ip, port.number);
  return works(
    'local',
    presence === 'host'
      ? `${ip} is an address of this host.`
      : `${ip} is on this host (${bridge?.name}), and replies to pings.`,
  );
}

function concludeRemote(
  facts: WhyObservations,
  here: HostView,
  peer: string,
  outage: PeerFault | null,
): Conclusion {
  const { ip, host, ping, port, there } = facts;
  const remote = { host: peer, side: 'there' } as const;
  const view = there?.kind === 'view' ? there.view : null;
  const isReached = port === undefined ? ping?.answered === true : port.state === 'open';
  const hasReply = isReached || ping?.answered === true;
  // A rule that drops only the probes says nothing about the packets of containers.
  const cutOff = hasReply || outage?.kind === 'probe-rule' ? null : outage;
  if (here.uplink?.up === false)
    return peerConclusion({ kind: 'link-down', host, iface: here.uplink.name }, host);
  if (cutOff !== null && cutOff.kind !== 'unexamined') return peerConclusion(cutOff, host);

  const local = senderFault(facts, here);
  if (local !== null) return local;
  // The probes do not show a closed address: pings pass, and so may the host's own connection.
  if (view?.isClosed)
    return view.presence === 'absent' ? CAUSES.noContainer(remote, ip) : CAUSES.addressClosed(peer, ip, host);
  if (view?.withoutPort && !view.bridgeFault) return CAUSES.portGone(peer, ip, view.withoutPort);
  const isPingOfHost = port === undefined && view?.presence === 'host';
  const verified = isPingOfHost && !isReached ? verifiedByAgents(facts, peer) : null;
  if (verified !== null) return verified;
  const inconclusive = unclearRule(host, here) ?? (view && unclearRule(peer, view));
  if (isReached) {
    // The test comes from this host's own address, so a rule may still drop the packets of its containers.
    const dropped = view && firewallFault(facts, remote, view);
    return (
      unclearRule(host, here) ?? (dropped ? INCONCLUSIVE.onlyHostPasses(dropped) : reached(facts, here, peer))
    );
  }
  const fault = view && receiverFault(facts, remote, view);
  if (fault !== null) return fault;
  if (cutOff !== null) return INCONCLUSIVE.noPath(peer, there?.kind ?? 'silent');
  // A rule that rejects connections looks like a closed port, so an unclear rule is mentioned first.
  const refusal =
    port?.state === 'closed' ? (inconclusive ?? CAUSES.portClosed(peer, ip, port.number)) : null;
  if (view === null) {
    const reason = there === null || there.kind === 'view' ? 'silent' : there.kind;
    const conclusion = refusal ?? INCONCLUSIVE.noView(peer, ip, reason);
    const mayBeClosed = hasReply && (reason === 'silent' || reason === 'apart');
    return mayBeClosed ? consideringClosedAddress(conclusion, peer) : conclusion;
  }
  if (refusal !== null) return refusal;
  if (port !== undefined && hasReply) return inconclusive ?? CAUSES.portFiltered(peer, ip, port.number);
  const astray = view.replyFault ? replyConclusion(view.replyFault, peer, host) : null;
  if (astray?.kind === 'cause' && view.presence !== 'absent') return astray;
  return (
    containerFault(facts, remote, view) ??
    inconclusive ??
    astray ??
    (view.presence === 'answers' ? INCONCLUSIVE.onlyOwnHost(peer, ip) : INCONCLUSIVE.noReply(peer, ip))
  );
}

/** The conclusion for a peer's own address, if pings are dropped on a path that is up. */
function verifiedByAgents({ host, path }: WhyObservations, peer: string): Conclusion | null {
  const used = path && listPaths(path).find(({ kind }) => kind === path.path);
  if (used?.path?.state !== 'proven' || !used.path.dropsPings) return null;
  return works(
    'works',
    `Host ${peer} is reachable. Path: ${used.kind}. Pings between ${host} and ${peer} are dropped, so their agents verify the path.`,
  );
}

/** The first fault that a packet from a container, or its reply, meets on this host. */
function senderFault(facts: WhyObservations, view: HostView): Conclusion | null {
  const place = { host: facts.host, side: 'here' } as const;
  if (view.uplink === null) return INCONCLUSIVE.kernelUnreadable(facts.ip);
  if (view.bridge === null) return CAUSES.noBridge(place);
  return (
    kernelFault(facts, place, view.out) ??
    foreignRoute(place, view.out) ??
    misroutedContainer(place, view) ??
    firewallFault(facts, place, view) ??
    kernelFault(facts, place, view.in)
  );
}

/** The first fault that the packet, or its reply, meets on the host that holds the address. */
function receiverFault(facts: WhyObservations, place: Place, view: HostView): Conclusion | null {
  const isContainer = view.presence !== 'host';
  if (isContainer && view.bridgeFault) return brokenBridgeCause(place, view.bridgeFault);
  if (isContainer && view.bridge === null) return CAUSES.noBridge(place);
  return (
    kernelFault(facts, place, view.in) ??
    misroutedContainer(place, view) ??
    firewallFault(facts, place, view) ??
    (isContainer ? (kernelFault(facts, place, view.out) ?? foreignRoute(place, view.out)) : null)
  );
}

function containerFault({ ip }: WhyObservations, place: Place, { presence }: HostView): Conclusion | null {
  if (presence === 'absent') return CAUSES.noContainer(place, ip);
  return presence === 'present' ? CAUSES.containerSilent(place.host, ip) : null;
}

function kernelFault({ ip }: WhyObservations, place: Place, trace: PacketTrace): Conclusion | null {
  const { iface, forwards, rpFilter, refused, route } = trace;
  if (iface === null) return null;
  if (forwards === false && route?.type !== 'local') return CAUSES.forwardingOff(place, iface, ipFamily(ip));
  // The reverse path filter drops a packet with EXDEV, but a route lookup reports that as EINVAL. EINVAL has other
  // causes too, so it counts only if rp_filter is on.
  if (refused === 'EXDEV' || (refused === 'EINVAL' && rpFilter !== null && rpFilter !== 'off'))
    return CAUSES.reversePath(place.host, iface);
  if (refused === 'EHOSTUNREACH' || refused === 'ENETUNREACH') return CAUSES.noRoute(place);
  return refused === null ? null : INCONCLUSIVE.kernelRejects(place.host, iface, refused);
}

function foreignRoute({ host }: Place, { route }: PacketTrace): Conclusion | null {
  return route === null || route.ours ? null : divertedBy(host, route);
}

/** Finds a route that leads packets for a host's own container away from its bridge. */
function misroutedContainer({ host }: Place, { in: { route }, bridge }: HostView): Conclusion | null {
  if (route === null || bridge === null || route.type === 'local' || route.iface === bridge.name) return null;
  return divertedBy(host, route);
}

function divertedBy(host: string, { dst, gateway, iface }: NonNullable<PacketTrace['route']>): Conclusion {
  const nextHop = `${gateway === null ? '' : ` via ${gateway}`}${iface === null ? '' : ` dev ${iface}`}`;
  return CAUSES.foreignRoute(host, dst, nextHop);
}

/**
 * A rule that drops the packet or its reply. Rules that drop the tunnel's outer packets are reported by
 * peers/diagnosis.ts.
 */
function firewallFault({ port }: WhyObservations, place: Place, view: HostView): Conclusion | null {
  const rule = [view.out.ruling, view.in.ruling].find(({ verdict }) => verdict === 'drop')?.rule;
  return rule == null ? null : CAUSES.firewall(place, rule, port?.number ?? null);
}

function unclearRule(host: string, view: HostView): Conclusion | null {
  const rule = [view.out.ruling, view.in.ruling].find(({ verdict }) => verdict === 'unsure')?.rule;
  if (rule != null) return INCONCLUSIVE.unclearRule(host, rule);
  // Skip packets without a route: their verdict is `unknown` only because the rules were not evaluated.
  const isUnread = [view.out, view.in].some(
    ({ route, ruling }) => route !== null && ruling.verdict === 'unknown',
  );
  return isUnread ? INCONCLUSIVE.unreadableRules(host) : null;
}

function reached(
  { ip, path, ping, port, there }: WhyObservations,
  { uplink }: HostView,
  peer: string,
): Conclusion {
  const result =
    port === undefined
      ? `replies in ${ping?.rttMs?.toFixed(2)} ms`
      : `accepts connections to TCP port ${port.number}`;
  const used = path !== null && isPathUp(path.path) ? path.path + relayedBy(relayInUse(path)) : 'unverified';
  const reason = path?.reason == null ? '' : ` (${path.reason})`;
  const mtu = path?.mtu != null && path.mtu < (uplink?.mtu ?? 0) ? ` Path MTU: ${path.mtu}.` : '';
  const agent = there?.kind === 'silent' ? ` The host is up, but ${NO_VIEW.silent}.` : '';
  return works('works', `${ip} on ${peer} ${result}. Path: ${used}${reason}.${mtu}${agent}`);
}
