/**
 * Raises a cluster that is below BASE_LEVEL, as one from 1.3.0 or earlier may be.
 * Agents propose their names and addresses at that level, so these wait until the level has risen.
 *
 * Every agent takes part, because a leader that runs 1.3.0 does not raise the level for such proposals while a host is
 * switched off.
 */
import type { RaftStatus, ReplicaId } from '../../../raft/index.ts';
import { backoffMs } from '../../lib/async/backoff.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { rethrow, Worker } from '../../lib/async/worker.ts';
import { EXIT, TsflannelError, type UserError } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import { ADDRESS_LOOKUPS_MAX, agentsIn, type RpcClient } from '../rpc/rpc.ts';
import { BASE_LEVEL, type CommandResult, commandVersion, type Proposal } from '../state/command.ts';
import type { NodeId } from '../state/members/node-id.ts';
import type { ClusterState } from '../state/state.ts';
import type { MemberLevels } from './member-levels.ts';

const ATTEMPT_MS = 10_000;
const RESPONSE_MS = 1_000;
/** How long a member that may lack the level must be disconnected to count as absent. A running agent reconnects sooner. */
const ABSENCE_MS = 10_000;
const VOTER_PAUSE_MS = 2_000;
/** The bounds of a learner's pause. It grows, because the leader adds an entry to the log for each refused attempt. */
const LEARNER_PAUSE_MS_MIN = 2_000;
const LEARNER_PAUSE_MS_MAX = 600_000;

interface Applied {
  readonly result: CommandResult;
}

/** The part of a replica that raises the level. */
export interface RaisingReplica extends RpcClient {
  readonly identity: { readonly nodeId: NodeId };
  readonly state: ClusterState | null;
  readonly raft: Pick<RaftStatus, 'configuration' | 'leader'>;
  readonly levels: Pick<MemberLevels, 'obstacles'>;
  readonly sessions: { with(replica: ReplicaId): { readonly openedMs: number } | null };
  isVoter(): boolean;
  readBarrier(signal: AbortSignal): Promise<void>;
  propose(proposal: Proposal, signal: AbortSignal): Promise<Applied>;
  onChange(listener: () => void): () => void;
}

export class BaseLevel implements AsyncDisposable {
  readonly #replica: RaisingReplica;
  readonly #log: Log;
  readonly #worker: Worker;
  readonly #stopListening: () => void;
  /** Since when all members that may lack the level have been disconnected; null while one of them responds. */
  #absentSinceMs: number | null = null;
  /** The members that have last responded with a lower level, and their sessions at the time. */
  #blocking: readonly { readonly id: ReplicaId; readonly openedMs: number }[] = [];
  /** The names of the responding members that keep the level down, as last logged. */
  #logged = '';
  #loggedRefusal = '';
  #learnerAttempts = 1;

  constructor(replica: RaisingReplica, log: Log) {
    this.#replica = replica;
    this.#log = log;
    this.#worker = new Worker({ run: (signal) => this.#run(signal), onError: rethrow });
    // A voter need not sit out the long pause that it began as a learner.
    this.#stopListening = replica.onChange(() => {
      if (replica.isVoter() && this.#isLow()) this.#worker.wake(VOTER_PAUSE_MS);
    });
    this.#worker.wake();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stopListening();
    await this.#worker.close();
  }

  #isLow(): boolean {
    return (this.#replica.state?.featureLevel ?? 0) < BASE_LEVEL;
  }

  async #run(signal: AbortSignal): Promise<void> {
    if (!this.#isLow()) return;
    const replica = this.#replica;
    const attempt = deadline(ATTEMPT_MS, signal);
    if (replica.isVoter()) {
      if (!this.#isStillBlocked()) this.#logRefusal(await refusalOf(this.#raiseAsVoter(attempt)));
      return this.#worker.wake(VOTER_PAUSE_MS);
    }

    this.#absentSinceMs = null;
    this.#logRefusal(await raiseAsLearner(replica, attempt));
    if (replica.raft.leader !== null) this.#learnerAttempts += 1;
    const pauseMs = backoffMs(this.#learnerAttempts, LEARNER_PAUSE_MS_MIN, LEARNER_PAUSE_MS_MAX);
    this.#worker.wake(pauseMs);
  }

  /** Whether a member that has kept the level down still runs the same agent. That spares querying all members again. */
  #isStillBlocked(): boolean {
    return this.#blocking.some(({ id, openedMs }) => this.#replica.sessions.with(id)?.openedMs === openedMs);
  }

  /** Raises the level unless a responding member supports less, because that member's agent would stop. */
  async #raiseAsVoter(signal: AbortSignal): Promise<Applied | undefined> {
    const replica = this.#replica;
    // An absence counts only while every survey confirms it. Otherwise this voter may be the one that was cut off.
    const absentSinceMs = this.#absentSinceMs;
    this.#absentSinceMs = null;
    await replica.readBarrier(signal);
    const surveyed = replica.state?.nextReplicaId;
    if (!this.#isLow()) return;

    const obstacles = await replica.levels.obstacles(BASE_LEVEL, true);
    this.#blocking = obstacles.flatMap(({ replicaId: id, isResponding }) => {
      const session = isResponding ? replica.sessions.with(id) : null;
      return session === null ? [] : { id, openedMs: session.openedMs };
    });
    const doubtful = obstacles.map(({ replicaId }) => replicaId);
    const connected = await connectedToVoters(replica, doubtful, signal);
    if (connected === null) return;
    const responding = obstacles.filter(({ replicaId }) => connected.has(replicaId));
    if (responding.length > 0) return void this.#logKept(responding.map(({ name }) => name));

    this.#absentSinceMs = absentSinceMs ?? performance.now();
    if (obstacles.length > 0 && performance.now() - this.#absentSinceMs < ABSENCE_MS) return;
    // A host that has joined during the survey was not asked.
    if (replica.state?.nextReplicaId !== surveyed) return;
    return await replica.propose({ kind: 'raise-level', featureLevel: BASE_LEVEL }, signal);
  }

  /** Logs a refusal once, although the attempts go on. */
  #logRefusal(refusal: UserError | null): void {
    if (refusal === null || refusal.text === this.#loggedRefusal) return;
    this.#loggedRefusal = refusal.text;
    this.#log.info('level-kept', `The feature level stays: ${refusal.text}`, { fix: refusal.fix });
  }

  #logKept(hosts: readonly string[]): void {
    if (hosts.join() === this.#logged) return;
    this.#logged = hosts.join();
    this.#log.info('level-kept', 'The feature level stays, because some hosts run an older version.', {
      hosts,
    });
  }
}

/**
 * Has the leader raise the level far enough for this host's names and addresses. A learner may not propose
 * `raise-level`. So it proposes a `member-drain` that changes nothing, for which any leader raises the level unless a
 * member was last seen to support less. Resolves with the leader's refusal, if there is one.
 */
export async function raiseAsLearner(
  replica: RaisingReplica,
  signal: AbortSignal,
): Promise<UserError | null> {
  const resume = { kind: 'member-drain', nodeId: replica.identity.nodeId, drained: false } as const;
  const isNeeded = (): boolean => (replica.state?.featureLevel ?? 0) < commandVersion(resume);
  if (!isNeeded()) return null;
  // No host is drained below the command's level. An outdated state could hide a drain, which the command would end.
  return await refusalOf(
    replica.readBarrier(signal).then(() => (isNeeded() ? replica.propose(resume, signal) : undefined)),
  );
}

/** Those of `members` that have a session with this voter or a connected one; null if such a voter does not respond. */
async function connectedToVoters(
  replica: RaisingReplica,
  members: readonly ReplicaId[],
  signal: AbortSignal,
): Promise<ReadonlySet<ReplicaId> | null> {
  const hasSession = (id: ReplicaId): boolean => replica.sessions.with(id) !== null;
  const voters = replica.raft.configuration.voters.filter(hasSession);
  const connected = members.filter(hasSession);
  for (let first = 0; first < members.length; first += ADDRESS_LOOKUPS_MAX) {
    const request = {
      method: 'whereabouts',
      replicas: members.slice(first, first + ADDRESS_LOOKUPS_MAX),
    } as const;
    const asking = voters.map((voter) => replica.ask(voter, request, deadline(RESPONSE_MS, signal)));
    for (const response of await Promise.all(asking)) {
      if (response?.kind !== 'whereabouts') return null;
      connected.push(...agentsIn(response).map((agent) => agent.replica));
    }
  }
  return new Set(connected);
}

/** The refusal of a proposal, whether it is thrown or returned. Null for a lack of quorum, which `status` reports by itself. */
async function refusalOf(attempt: Promise<Applied | undefined>): Promise<UserError | null> {
  try {
    const result = (await attempt)?.result;
    return result?.kind === 'refused' ? result.refusal : null;
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    return error.refusal.exitCode === EXIT.noQuorum ? null : error.refusal;
  }
}
