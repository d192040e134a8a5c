/**
 * Raises a cluster that is below BASE_LEVEL, as one that 1.3.0 has created or that was restored from its data may be.
 * Agents propose their names and addresses at that level, so these wait until the level has risen.
 *
 * Every agent takes part, because a leader that runs 1.3.0 does not raise the level for such proposals while a host is
 * switched off.
 */
import type { RaftStatus, ReplicaId } from '../../../raft/index.ts';
import { backoffMs } from '../../lib/async/backoff.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { rethrow, Worker } from '../../lib/async/worker.ts';
import { TsflannelError } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import { ADDRESS_LOOKUPS_MAX, agentsIn, type RpcClient } from '../rpc/rpc.ts';
import { BASE_LEVEL, commandVersion, type Proposal } from '../state/command.ts';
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

/** The part of a replica that raises the level. */
export interface RaisingReplica extends RpcClient {
  readonly identity: { readonly nodeId: NodeId };
  readonly state: ClusterState | null;
  readonly raft: Pick<RaftStatus, 'configuration' | 'leader'>;
  readonly levels: Pick<MemberLevels, 'obstacles'>;
  isVoter(): boolean;
  reachesAgent(replica: ReplicaId): boolean;
  readBarrier(signal: AbortSignal): Promise<void>;
  propose(proposal: Proposal, signal: AbortSignal): Promise<unknown>;
  onChange(listener: () => void): () => void;
}

export class BaseLevel implements AsyncDisposable {
  readonly #replica: RaisingReplica;
  readonly #log: Log;
  readonly #worker: Worker;
  readonly #stopListening: () => void;
  /** Since when all members that may lack the level have been disconnected; null while one of them responds. */
  #absentSinceMs: number | null = null;
  /** The names of the responding members that keep the level down, as last logged. */
  #logged = '';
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
      await this.#raiseAsVoter(attempt).catch(ignoreRefusal);
      return this.#worker.wake(VOTER_PAUSE_MS);
    }

    await raiseAsLearner(replica, attempt);
    if (replica.raft.leader !== null) this.#learnerAttempts += 1;
    const pauseMs = backoffMs(this.#learnerAttempts, LEARNER_PAUSE_MS_MIN, LEARNER_PAUSE_MS_MAX);
    this.#worker.wake(pauseMs);
  }

  /** Raises the level unless a responding member supports less, because that member's agent would stop. */
  async #raiseAsVoter(signal: AbortSignal): Promise<void> {
    const replica = this.#replica;
    await replica.readBarrier(signal);
    const surveyed = replica.state?.nextReplicaId;
    if (!this.#isLow()) return;

    const obstacles = await replica.levels.obstacles(BASE_LEVEL, true);
    const doubtful = obstacles.map(({ replicaId }) => replicaId);
    const connected = await connectedToVoters(replica, doubtful, signal);
    const responding = obstacles.filter(({ replicaId }) => connected.has(replicaId));
    if (responding.length > 0) {
      this.#absentSinceMs = null;
      return this.#logKept(responding.map(({ name }) => name));
    }

    this.#absentSinceMs ??= performance.now();
    if (obstacles.length > 0 && performance.now() - this.#absentSinceMs < ABSENCE_MS) return;
    // A host that has joined during the survey was not asked.
    if (replica.state?.nextReplicaId !== surveyed) return;
    await replica.propose({ kind: 'raise-level', featureLevel: BASE_LEVEL }, signal);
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
 * member was last seen to support less. Does nothing if that fails.
 */
export async function raiseAsLearner(replica: RaisingReplica, signal: AbortSignal): Promise<void> {
  const resume = { kind: 'member-drain', nodeId: replica.identity.nodeId, drained: false } as const;
  const isNeeded = (): boolean => (replica.state?.featureLevel ?? 0) < commandVersion(resume);
  if (!isNeeded()) return;
  try {
    // No host is drained below the command's level. An outdated state could hide a drain, which the command would end.
    await replica.readBarrier(signal);
    if (isNeeded()) await replica.propose(resume, signal);
  } catch (error) {
    ignoreRefusal(error);
  }
}

/** Those of `members` that have a session with this voter, or with a voter that responds. */
async function connectedToVoters(
  replica: RaisingReplica,
  members: readonly ReplicaId[],
  signal: AbortSignal,
): Promise<ReadonlySet<ReplicaId>> {
  const voters = replica.raft.configuration.voters.filter((voter) => replica.reachesAgent(voter));
  const connected = new Set<ReplicaId>();
  for (let first = 0; first < members.length; first += ADDRESS_LOOKUPS_MAX) {
    const replicas = members.slice(first, first + ADDRESS_LOOKUPS_MAX);
    const responses = await Promise.all(
      voters.map((voter) =>
        replica.ask(voter, { method: 'whereabouts', replicas }, deadline(RESPONSE_MS, signal)),
      ),
    );
    for (const response of responses)
      if (response?.kind === 'whereabouts')
        for (const agent of agentsIn(response)) connected.add(agent.replica);
  }
  for (const member of members) if (replica.reachesAgent(member)) connected.add(member);
  return connected;
}

/** Rethrows anything but a refusal or a lack of quorum, which `status` reports by itself. */
function ignoreRefusal(error: unknown): void {
  if (!(error instanceof TsflannelError)) throw error;
}
