/** Turns the state of an agent into what `status` reports: its health, and every problem with what to do. Pure. */

import { entryOf, inTermsOf, problem } from '../../api/problems/catalogue.ts';
import { markExplained } from '../../api/problems/explain.ts';
import { OUTSIDE_HOSTS } from '../../api/problems/restored-hosts.ts';
import { KUBERNETES_TERMS } from '../../api/problems/runtime-terms.ts';
import {
  type Health,
  type NodeRef,
  type PeerStatus,
  type Problem,
  type RaftStatus,
  type RouteCounts,
  type Status,
  soundPeers,
  type WAIT_TARGETS,
} from '../../api/status.ts';
import { DISPLACED } from '../../cluster/state/leases/lease-commands.ts';
import { shownAddress } from '../../cluster/state/members/address-claims.ts';
import { peerProblems } from '../peers/problems.ts';
import type { AgentPeerState, AgentRaftState, AgentState, VotingState } from './agent-state.ts';

export type WaitTarget = (typeof WAIT_TARGETS)[number];

const RECOVERY_PLAN_CODES: readonly string[] = ['database-damaged', ...OUTSIDE_HOSTS];

export function buildStatus(agent: AgentState): Status {
  const { health, problems } = assess(agent);
  return {
    version: agent.version,
    health,
    ready: agent.ready,
    problems,
    cluster: { id: agent.clusterId },
    node: agent.node,
    raft: agent.raft === null ? NO_REPLICA : raftStatus(agent.raft, agent.voting),
    ...(agent.kubernetes && { kubernetes: agent.kubernetes }),
    lease: agent.lease,
    routes: agent.routes,
    ...(agent.networks && { networks: agent.networks }),
    ...(agent.ports && { ports: agent.ports }),
    encryption: agent.encryption ?? null,
    ...(agent.relayedBytes !== undefined && { relayedBytes: agent.relayedBytes }),
    ...(agent.fastPath && { fastPath: agent.fastPath }),
    ...(agent.shortcut && { shortcut: agent.shortcut }),
    ...(agent.iptablesLacks && { iptablesLacks: agent.iptablesLacks }),
    peers: agent.peers.map(peerStatus),
  };
}

/** A peer without the fields that only serve to find problems. */
function peerStatus(state: AgentPeerState): PeerStatus {
  const { directPossible, installed, removed, fault, isLearnerMissing, ...peer } = state;
  return {
    ...peer,
    publicIp: shownAddress(peer.publicIp),
    ...(peer.publicIpv6 && { publicIpv6: shownAddress(peer.publicIpv6) }),
  };
}

const NO_REPLICA: RaftStatus = {
  role: null,
  term: null,
  commitIndex: null,
  appliedIndex: null,
  leader: null,
  voters: null,
  learners: null,
  failureTolerance: null,
};

function raftStatus(raft: AgentRaftState, voting: VotingState | undefined): RaftStatus {
  const { role, term, commitIndex, appliedIndex, leader, voters, learners } = raft;
  const ineligible = (voting?.blocked ?? []).filter((host) => host.role !== 'voter');
  return {
    role,
    term,
    commitIndex,
    appliedIndex,
    leader,
    voters,
    learners,
    failureTolerance: voting?.failureTolerance ?? null,
    ...(voting?.limitedByChange && { limitedByChange: true }),
    ...(ineligible.length > 0 && { ineligible: ineligible.map(({ id, name }) => ({ id, name })) }),
  };
}

/** The health of the agent and all its problems: those that its parts report, and those that follow from its state. */
export function assess(agent: AgentState): {
  readonly health: Health;
  readonly problems: readonly Problem[];
} {
  const isolates = ({ code }: Problem): boolean => entryOf(code)?.isolatesHost === true;
  const isolation = agent.problems.filter(isolates);
  // A split database is listed first, because both copies keep taking writes.
  const urgent = agent.problems.filter(
    ({ code, severity }) => code === 'service-data-split' && severity === 'error',
  );
  // The problems whose advice is the recovery plan come early, because they explain much of what follows.
  const outside = agent.problems.filter(({ code }) => RECOVERY_PLAN_CODES.includes(code));
  const leading = [...urgent, ...isolation, ...outside];
  const found = [
    ...leading,
    // A host that is cut off cannot tell whether a voter is missing.
    ...quorumProblems(agent).filter(({ code }) => code !== 'voter-missing' || isolation.length === 0),
    ...votingProblems(agent.voting),
    ...udpProblems(agent.raft),
    ...startProblems(agent),
    ...routeProblems(agent.routes),
    ...peerProblems(agent),
    ...(agent.node.drained ? [problem('host-drained', agent.node)] : []),
    ...agent.problems.filter((problem) => !leading.includes(problem)),
  ];
  const problems = markExplained(
    agent.kubernetes ? found.map((each) => inTermsOf(KUBERNETES_TERMS, each)) : found,
  );
  const hasError = problems.some((problem) => problem.severity === 'error');
  const health = hasError ? 'degraded' : 'healthy';
  if (agent.kubernetes) return { health, problems };
  return { health: hasQuorum(agent) ? health : 'no-quorum', problems };
}

/** Whether a target of `status --wait` is reached. */
export function isReached(target: Exclude<WaitTarget, 'healthy'>, agent: AgentState): boolean {
  switch (target) {
    case 'lease':
      return agent.lease !== null;
    case 'ready':
      return agent.ready;
    case 'quorum':
      return hasQuorum(agent);
    case 'direct':
      return (
        agent.ready &&
        agent.peers.every(
          (peer) => peer.gone || !peer.directPossible || (peer.path === 'direct' && peer.installed),
        )
      );
  }
}

function hasQuorum(agent: AgentState): boolean {
  return agent.raft !== null && agent.raft.leader !== null;
}

/** The missing voters that are drained. */
export function votersInMaintenance({ raft, peers }: AgentState): readonly NodeRef[] {
  return raft?.missingVoters.filter(({ id }) => peers.some((peer) => peer.id === id && peer.drained)) ?? [];
}

function quorumProblems(agent: AgentState): Problem[] {
  const { raft, peers } = agent;
  if (agent.kubernetes) return [];
  if (raft === null) return [problem('raft-not-running', {})];
  const excused = raft.leader === null ? [] : votersInMaintenance(agent);
  const missing = raft.missingVoters.filter((voter) => !excused.includes(voter));
  const facts = { voters: raft.voters, missing: missing.map(({ name }) => name) };
  if (raft.leader === null) return [problem('no-quorum', facts)];
  const sound = soundPeers(peers);
  const areHostsUp = missing.every(({ id }) => sound.some((peer) => peer.id === id));
  return facts.missing.length === 0 ? [] : [problem('voter-missing', { ...facts, areHostsUp })];
}

function votingProblems(voting: VotingState | undefined): Problem[] {
  if (voting === undefined) return [];
  const closed = voting.blocked.filter(({ role }) => role === 'voter');
  const isExplained = (names: readonly string[]): boolean => closed.some(({ name }) => names.includes(name));
  return [
    ...closed.map((host) => problem('voter-accepts-nobody', host)),
    ...voting.disconnected
      .filter((names) => !isExplained(names))
      .map((names) => problem('voters-disconnected', { names })),
    ...voting.blocked
      .filter(({ role }) => role === 'requested')
      .map((host) => problem('promotion-blocked', host)),
  ];
}

function udpProblems(raft: AgentRaftState | null): Problem[] {
  const blocked = raft?.udpBlocked ?? [];
  if (blocked.length === 0) return [];
  const names = blocked.map(({ name }) => name);
  const ports = [...new Set(blocked.map(({ port }) => port))];
  return [problem('udp-blocked', { names, ports })];
}

function startProblems(agent: AgentState): Problem[] {
  if (agent.lease === null) {
    if (agent.problems.some(({ code }) => code === DISPLACED)) return [];
    return [problem('no-lease', { name: agent.node.name })];
  }
  if (agent.ready) return [];
  return [problem('not-ready', { name: agent.node.name })];
}

function routeProblems({ desired, missing, foreign }: RouteCounts): Problem[] {
  return [
    ...(foreign > 0 ? [problem('foreign-route', { count: foreign, desired, destinations: [] })] : []),
    ...(missing > 0 ? [problem('route-missing', { count: missing, desired, destinations: [] })] : []),
  ];
}
