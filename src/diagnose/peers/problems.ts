/** The problems of `status` that concern other hosts. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { PeerFault } from '../../api/problems/peer-fault.ts';
import type { PeerDown } from '../../api/problems/peers.ts';
import { isPathUp, type Problem } from '../../api/status.ts';
import type { AgentPeerState, AgentState } from '../status/agent-state.ts';

const ETHERNET_MTU = 1_500;

export function peerProblems(agent: AgentState): readonly Problem[] {
  const { node } = agent;
  const peers = agent.peers.filter(({ gone }) => !gone);
  const ownFault =
    peers.find(({ fault }) => fault?.host === node.name && mayHitOtherPeers(fault))?.fault ?? null;
  const cutOff = cutOffFacts(agent, peers, ownFault);
  return [
    ...(ownFault?.kind === 'link-down' ? [] : missingRoutes(peers)),
    ...peers.flatMap(
      (peer) => (peer.drained ? maintenance(agent, peer) : reachability(peer, ownFault, cutOff)) ?? [],
    ),
    ...peers.flatMap((peer) => jumboFrames(agent, peer) ?? []),
    ...(agent.isTrafficExposed ? [problem('unencrypted-traffic', {})] : []),
  ];
}

/**
 * The facts for a host that reaches no other: its link is down, or at least two peers are in service and all have
 * stopped responding for no known cause.
 */
function cutOffFacts(
  { node, raft }: AgentState,
  peers: readonly AgentPeerState[],
  ownFault: PeerFault | null,
): PeerDown['cutOff'] {
  if (peers.some(({ path }) => isPathUp(path))) return undefined;
  const kinds = peers.filter(({ drained, removed }) => !drained && !removed).map(({ fault }) => fault?.kind);
  // Peers that were not examined may have agents that respond, unless there is no leader either.
  const areAllSilent =
    kinds.every((kind) => kind === 'host-down' || kind === 'unexamined') &&
    (kinds.includes('host-down') || raft?.leader === null);
  const isCutOff = ownFault === null ? areAllSilent && kinds.length > 1 : ownFault.kind === 'link-down';
  return isCutOff ? { host: node.name, peers: kinds.length } : undefined;
}

/**
 * Whether a fault of this host may also explain the outages of peers that were not examined. A drop of outgoing packets
 * does not, because those rules are checked for each peer.
 */
function mayHitOtherPeers(fault: PeerFault): boolean {
  return !('peer' in fault || 'drops' in fault || 'isOutgoing' in fault);
}

/**
 * Whether a fault cuts containers off. A firewall that drops only this host's outgoing probes does not, and gets a
 * separate warning.
 */
function isOutage(fault: PeerFault | null): fault is PeerFault {
  return fault !== null && !(fault.kind === 'probe-rule' && fault.isOutgoing);
}

/**
 * One problem for all peers to which this host has no route. It explains why their paths are down, and their
 * votes missing.
 */
function missingRoutes(peers: readonly AgentPeerState[]): readonly Problem[] {
  const faults = peers.flatMap(({ fault, drained, removed }) =>
    fault?.kind === 'no-route' && !drained && !removed ? fault : [],
  );
  const [first] = faults;
  return first ? [problem('no-route-to-host', { ...first, peers: faults.map(({ peer }) => peer) })] : [];
}

/**
 * The problem of a drained peer that is unavailable. It is reported as maintenance, not as an outage: the peer may be
 * switched off, and if it is running, its own agent reports the failed paths.
 */
function maintenance({ raft }: AgentState, peer: AgentPeerState): Problem | null {
  const { id, name, fault, isLearnerMissing } = peer;
  const isVoterMissing = raft?.missingVoters.some((voter) => voter.id === id);
  return isOutage(fault) || isLearnerMissing || isVoterMissing
    ? problem('host-in-maintenance', { name })
    : null;
}

/**
 * The problem of a peer that is unreachable, or whose agent is. `ownFault` is a fault that was found on this host. It
 * is also given as the cause for the peers that were not examined.
 */
function reachability(
  peer: AgentPeerState,
  ownFault: PeerFault | null,
  cutOff: PeerDown['cutOff'],
): Problem | null {
  const { name, fault } = peer;
  if (!isOutage(fault)) {
    const isHostUp = isPathUp(peer.path);
    const isMissing = peer.isLearnerMissing && (isHostUp || peer.fault !== null);
    return isMissing ? problem('learner-missing', { name, isHostUp }) : null;
  }
  if (peer.removed)
    return problem('removed-host-down', { name, subnet: `${peer.subnet ?? peer.ipv6Subnet}` });
  const isExplained =
    fault.kind === 'unexamined' || (fault.kind === 'no-route' && ownFault?.kind === 'link-down');
  return problem('peer-down', {
    name,
    fault: isExplained ? (ownFault ?? fault) : fault,
    ...(cutOff && { cutOff }),
  });
}

/**
 * The problem of a layer 2 network that drops this host's jumbo frames. The routes of containers adapt to the path
 * MTU, but a switch sends no ICMP error, so the host's own connections stall.
 */
function jumboFrames(
  { node: { iface }, linkMtu }: AgentState,
  { name, direct }: AgentPeerState,
): Problem | null {
  if (iface === null || linkMtu === null || linkMtu <= ETHERNET_MTU) return null;
  // On a path that is up, `reason` is set only if the path MTU is below what both interfaces allow.
  if (direct?.state !== 'proven' || direct.reason === null || direct.mtu === null) return null;
  return problem('mtu-mismatch', { iface, linkMtu, pathMtu: direct.mtu, to: name });
}
