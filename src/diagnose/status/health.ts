/** Turns the state of an agent into what `status` reports: its health, and every problem with what to do. Pure. */

import type { Health, Problem, RaftStatus, RouteCounts, Status, WAIT_TARGETS } from '../../api/status.ts';
import { shownAddress } from '../../cluster/state/address-claims.ts';
import { DISPLACED } from '../../cluster/state/lease-commands.ts';
import { peerProblems } from '../peers/problems.ts';
import type { AgentRaftState, AgentState } from './agent-state.ts';

export type WaitTarget = (typeof WAIT_TARGETS)[number];

export function buildStatus(agent: AgentState): Status {
  const { health, problems } = assess(agent);
  return {
    version: agent.version,
    health,
    ready: agent.ready,
    problems,
    cluster: { id: agent.clusterId },
    node: agent.node,
    raft: agent.raft === null ? NO_REPLICA : raftStatus(agent.raft),
    lease: agent.lease,
    routes: agent.routes,
    peers: agent.peers.map(
      ({
        directPossible: _,
        installed: __,
        removed: ___,
        fault: ____,
        isLearnerMissing: _____,
        ...peer
      }) => ({
        ...peer,
        publicIp: shownAddress(peer.publicIp),
        ...(peer.publicIpv6 && { publicIpv6: shownAddress(peer.publicIpv6) }),
      }),
    ),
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

function raftStatus(raft: AgentRaftState): RaftStatus {
  const { role, term, commitIndex, appliedIndex, leader, voters, learners } = raft;
  const failureTolerance = Math.max(0, Math.ceil(voters / 2) - 1);
  return { role, term, commitIndex, appliedIndex, leader, voters, learners, failureTolerance };
}

/** The problem codes of a host that is removed or cut off from its cluster. Listed first, because they cause the others. */
const EXCLUDED_CODES: readonly string[] = ['removed', 'newer-epoch', 'no-interface', 'address-unconfirmed'];

/** The health of the agent and all its problems: those that its parts report, and those that follow from its state. */
export function assess(agent: AgentState): {
  readonly health: Health;
  readonly problems: readonly Problem[];
} {
  const isExclusion = ({ code }: Problem): boolean => EXCLUDED_CODES.includes(code);
  const problems = [
    ...agent.problems.filter(isExclusion),
    ...quorumProblems(agent.raft).filter(
      ({ code }) => code !== 'voter-missing' || !agent.problems.some(isExclusion),
    ),
    ...udpProblems(agent.raft),
    ...startProblems(agent),
    ...routeProblems(agent.routes),
    ...peerProblems(agent),
    ...agent.problems.filter((problem) => !isExclusion(problem)),
  ];
  const hasError = problems.some((problem) => problem.severity === 'error');
  const health = hasQuorum(agent) ? (hasError ? 'degraded' : 'healthy') : 'no-quorum';
  return { health, problems };
}

/** Whether a target of `status --wait` is reached. */
export function isReached(target: WaitTarget, agent: AgentState): boolean {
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
        agent.peers.every((peer) => !peer.directPossible || (peer.path === 'direct' && peer.installed))
      );
  }
}

function hasQuorum(agent: AgentState): boolean {
  return agent.raft !== null && agent.raft.leader !== null;
}

function quorumProblems(raft: AgentRaftState | null): Problem[] {
  if (raft === null) {
    return [
      error(
        'raft-not-running',
        'The Raft replica of this host is not running, so the host knows the cluster only as it was before.',
        'Find the reason in the log of the agent ("journalctl -u tsflannel", or agent.log in the run directory).',
      ),
    ];
  }
  const names = raft.missingVoters.map(({ name }) => name).join(', ');
  const missing = raft.missingVoters.length === 0 ? '' : `; missing: ${names}`;
  if (raft.leader === null) {
    return [
      error(
        'no-quorum',
        `No leader among ${raft.voters} ${raft.voters === 1 ? 'voter' : 'voters'}${missing}.`,
        'Containers stay connected. Start the missing voters again, so that the cluster can be changed. If their addresses have changed, start this agent with --contact ADDR.',
      ),
    ];
  }
  if (raft.missingVoters.length === 0) return [];
  return [
    error(
      'voter-missing',
      `No contact with ${raft.missingVoters.length} of ${raft.voters} voters${missing}.`,
      'Start the agent there, and check that the network lets the agents reach each other.',
    ),
  ];
}

function udpProblems(raft: AgentRaftState | null): Problem[] {
  const blocked = raft?.udpBlocked ?? [];
  if (blocked.length === 0) return [];
  const hosts = blocked.map(({ name }) => name).join(', ');
  const ports = [...new Set(blocked.map(({ port }) => port))].join(', ');
  return [
    {
      code: 'udp-blocked',
      severity: 'warning',
      text: `UDP port ${ports} does not answer on ${hosts}, so the agents use TCP, which is slower.`,
      fix: `Open UDP port ${ports} between the hosts, in both directions.`,
    },
  ];
}

function startProblems(agent: AgentState): Problem[] {
  if (agent.lease === null) {
    if (agent.problems.some(({ code }) => code === DISPLACED)) return [];
    return [
      error(
        'no-lease',
        `Host ${agent.node.name} has no subnet yet.`,
        'Wait for it with "tsflannel status --wait lease"; it needs a quorum.',
      ),
    ];
  }
  if (agent.ready) return [];
  return [
    error(
      'not-ready',
      `Routes and firewall rules of ${agent.node.name} are not set up yet.`,
      'Wait for it with "tsflannel status --wait ready".',
    ),
  ];
}

export function routeProblems(routes: Pick<RouteCounts, 'desired' | 'missing' | 'foreign'>): Problem[] {
  const problems: Problem[] = [];
  const { missing } = routes;
  if (routes.foreign > 0) {
    problems.push(
      error(
        'foreign-route',
        `Other programs' routes are used in place of ${routes.foreign} of our ${routes.desired} routes.`,
        'Find them with "tsflannel routes" and remove them; the agent then adds its own at once.',
      ),
    );
  }
  if (missing > 0) {
    problems.push(
      error(
        'route-missing',
        `${missing} of ${routes.desired} routes are not in the kernel.`,
        'See which with "tsflannel routes". The agent keeps trying, and its log has the reason.',
      ),
    );
  }
  return problems;
}

function error(code: string, text: string, fix: string): Problem {
  return { code, severity: 'error', text, fix };
}
