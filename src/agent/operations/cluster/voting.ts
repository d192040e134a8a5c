/**
 * Collects what `status`, the metrics and `member promote` say about the voters: which are connected to each other, and which hosts the
 * leader has found to accept no connections. The voters are asked on demand, so an idle cluster pays nothing for it.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { ReplicaId } from '../../../../raft/index.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import { CONNECT_TARGETS_MAX } from '../../../cluster/rpc/rpc.ts';
import type { Member } from '../../../cluster/state/members/member.ts';
import { type ClusterState, memberByReplica } from '../../../cluster/state/state.ts';
import { attemptConnections } from '../../../cluster/voting/connect-attempts.ts';
import {
  type Blocked,
  disconnectedPairs,
  failedProbers,
  failureTolerance,
  type SessionReports,
} from '../../../cluster/voting/connectivity.ts';
import type { VotingState } from '../../../diagnose/status/agent-state.ts';
import { deadline } from '../../../lib/async/deadline.ts';

/** How long a voter may take to respond before it counts as failed. The voters would elect a new leader after the same time. */
const RESPONSE_MS = 1_000;
/** How long voters get to connect to each other after a promotion or restart, before they count as disconnected. */
const SETTLE_MS = 250;

export async function votingState(replica: Replica | null): Promise<VotingState | undefined> {
  if (replica === null) return undefined;
  const { voters, outgoing } = replica.raft.configuration;
  const [reports, toleranceLimit, blocked] = await Promise.all([
    settledSessions(replica, voters),
    outgoingTolerance(replica, outgoing),
    blockedHosts(replica),
  ]);
  const namesOf = (ids: readonly ReplicaId[]): readonly string[] => ids.map((id) => replica.nameOf(id));
  const tolerance = failureTolerance(voters, reports);
  return {
    failureTolerance: Math.min(tolerance, toleranceLimit),
    ...(toleranceLimit < tolerance && { limitedByChange: true }),
    disconnected: disconnectedPairs(voters, reports).map(namesOf),
    blocked: [...blocked].flatMap(([id, from]) => {
      const member = memberByReplica(replica.state, id);
      if (member === undefined) return [];
      const { nodeId, name, address, port, wantsVoter } = member;
      const role = voters.includes(id) ? 'voter' : wantsVoter === true ? 'requested' : 'learner';
      return [{ id: nodeId, name, address, port, role, from: namesOf(from) } as const];
    }),
  };
}

/**
 * The learners that some voters cannot connect to, each with the names of those voters. The learners that a change of
 * `target`'s role would promote first are checked now; for the others, the leader's last result is used.
 */
export async function learnersWithClosedPorts(
  replica: Replica,
  state: ClusterState,
  target: Member,
): Promise<ReadonlyMap<ReplicaId, readonly string[]>> {
  const { voters } = replica.raft.configuration;
  if (!voters.includes(replica.id)) return new Map();
  const probers = otherEligible(state, target)
    .map(({ replicaId }) => replicaId)
    .filter((id) => voters.includes(id));
  const checked = learnersToCheck(replica, state, target);
  const [known, attempts] = await Promise.all([
    blockedHosts(replica),
    attemptConnections(replica, probers, checked),
  ]);
  const found = new Map([
    ...known,
    ...checked.map((id) => [id, failedProbers(attempts, probers, id)] as const),
  ]);
  const blocked = [...found].filter(([id, from]) => !voters.includes(id) && from.length > 0);
  return new Map(blocked.map(([id, from]) => [id, from.map((voter) => replica.nameOf(voter))]));
}

export interface LearnerComparisons {
  /** The learners whose state differs from this voter's. */
  readonly diverged: readonly ReplicaId[];
  /** The connected learners whose comparison gave no verdict. One that is still catching up is among them. */
  readonly undecided: readonly ReplicaId[];
  /** The learners whose version is too old to run beside this one. */
  readonly tooOld: readonly ReplicaId[];
}

/**
 * Finds the learners whose state differs from this voter's. The learners that a change of `target`'s role would promote
 * first are compared now. The others count as diverged only if they have reported a divergence themselves.
 */
export async function compareLearners(
  replica: Replica,
  state: ClusterState,
  target: Member,
): Promise<LearnerComparisons> {
  if (!replica.isVoter()) return { diverged: [], undecided: [], tooOld: [] };
  const { trust, raft } = replica;
  const checked = learnersToCheck(replica, state, target);
  const verdicts = await Promise.all(checked.map((learner) => trust.compareWith(learner)));
  const found = checked.filter((_, at) => verdicts[at] === 'diverged');
  return {
    diverged: raft.configuration.learners.filter((id) => found.includes(id) || trust.reportsDivergence(id)),
    undecided: checked.filter((_, at) => verdicts[at] === 'undecided'),
    tooOld: checked.filter((_, at) => verdicts[at] === 'too-old'),
  };
}

/** The members besides `target` that may vote. */
function otherEligible({ members }: ClusterState, target: Member): readonly Member[] {
  return [...members.values()].filter((one) => one !== target && one.wantsVoter !== false);
}

/** The connected learners that a change of `target`'s role would promote first. */
function learnersToCheck(replica: Replica, state: ClusterState, target: Member): readonly ReplicaId[] {
  const { voters } = replica.raft.configuration;
  const others = otherEligible(state, target).toSorted((a, b) => Number(b.wantsVoter) - Number(a.wantsVoter));
  return [target, ...others]
    .map(({ replicaId }) => replicaId)
    .filter((id) => !voters.includes(id) && replica.isConnectedAndWritable(id))
    .slice(0, CONNECT_TARGETS_MAX);
}

/**
 * The failure tolerance of the former voters. Until a change of the voters is complete, a quorum also needs a majority
 * of them.
 */
async function outgoingTolerance(replica: Replica, outgoing: readonly ReplicaId[]): Promise<number> {
  if (outgoing.length === 0) return Number.POSITIVE_INFINITY;
  return failureTolerance(outgoing, await sessions(replica, outgoing));
}

/** The hosts that the leader has found to accept no connections; none if it cannot be asked. */
async function blockedHosts(replica: Replica): Promise<Blocked> {
  const { leader } = replica.raft;
  if (leader === replica.id) return replica.leadership.blocked;
  if (leader === null || !replica.isConnectedAndWritable(leader)) return new Map();
  const response = await replica.ask(leader, { method: 'blocked-hosts' }, deadline(RESPONSE_MS));
  const hosts = response?.kind === 'blocked-hosts' ? response.hosts : [];
  return new Map(hosts.map((host) => [host.replica, host.from]));
}

/**
 * Each voter's report of its connections to the other voters. If running voters are disconnected from each other, they
 * are queried again after SETTLE_MS.
 */
async function settledSessions(replica: Replica, voters: readonly ReplicaId[]): Promise<SessionReports> {
  const reports = await sessions(replica, voters);
  const isAnyDown = reports.values().some((connected) => connected.length === 0);
  if (isAnyDown || disconnectedPairs(voters, reports).length === 0) return reports;
  await delay(SETTLE_MS);
  return await sessions(replica, voters);
}

/** Asks each connected voter which voters it is connected to. */
async function sessions(replica: Replica, voters: readonly ReplicaId[]): Promise<SessionReports> {
  const connected = voters.filter((voter) => replica.isConnectedAndWritable(voter));
  const reports = await Promise.all(
    connected.map(async (voter) => {
      const request = { method: 'whereabouts', replicas: voters } as const;
      const response = await replica.ask(voter, request, deadline(RESPONSE_MS));
      // Treat a voter that does not respond as connected to nobody. It may have lost power, in which case the other
      // voters still report a connection to it for a while.
      return [
        voter,
        response?.kind === 'whereabouts' ? response.known.map((one) => one.replica) : [],
      ] as const;
    }),
  );
  return new Map([...reports, ...(voters.includes(replica.id) ? [[replica.id, connected] as const] : [])]);
}
