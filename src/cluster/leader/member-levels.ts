/**
 * Remembers the highest feature level that each member supports, so that a command can use a new feature while a host is
 * switched off. The records are not in the log, because every new session changes one.
 *
 * A level is learned from the join request, and again from every new session, which reveals upgrades and rollbacks. Voters
 * query each other about the members that they are not connected to, and the later observation wins. A record belongs to a
 * replica id, so a host that joins again starts without one.
 */

import type { RaftStatus, ReplicaId } from '../../../raft/index.ts';
import { isLarge } from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import type { LevelRecord } from '../cluster-file.ts';
import { PendingSave } from '../pending-save.ts';
import type { RpcClient } from '../rpc/rpc.ts';
import type { Member } from '../state/members/member.ts';
import { type ClusterState, isRetired } from '../state/state.ts';
import type { LevelObstacle } from './level-error.ts';

/** The timeout of a request while a command waits. The leader must respond to that command within two seconds. */
const SURVEY_MS = 1_000;
const BACKGROUND_MS = 10_000;
const RETRY_MS = 1_000;
/**
 * How long a large cluster batches changed records before it saves and exchanges them. Every new session changes a
 * record.
 */
const GATHER_MS = 5_000;

/** The part of a replica that `MemberLevels` uses. */
interface LevelsReplica extends RpcClient {
  readonly id: ReplicaId;
  readonly state: ClusterState | null;
  readonly raft: Pick<RaftStatus, 'configuration'>;
  readonly clusterTime: number;
  readonly sessions: { with(replica: ReplicaId): { readonly openedMs: number } | null };
  onChange(listener: () => void): void;
}

export class MemberLevels {
  readonly #replica: LevelsReplica;
  readonly #records: Map<ReplicaId, LevelRecord>;
  #worker: Worker | null = null;
  readonly #pending = new PendingSave();
  /** The disconnected members and the sessions with voters at the last complete exchange of records. */
  #exchanged = '';

  constructor(replica: LevelsReplica, stored: readonly LevelRecord[] = []) {
    this.#replica = replica;
    this.#records = new Map(stored.map((record) => [record.replicaId, record]));
  }

  recordsOf(replicas: readonly ReplicaId[]): readonly LevelRecord[] {
    return replicas.flatMap((id) => this.#records.get(id) ?? []);
  }

  /** Records the level that a member has just reported. That replaces any earlier record, whatever the clocks say. */
  observe(replicaId: ReplicaId, level: number): void {
    const earlier = this.#records.get(replicaId)?.seenAt ?? 0;
    this.#store({ replicaId, level, seenAt: Math.max(this.#replica.clusterTime, earlier + 1) });
  }

  /** Queries a member for its level and records it. Resolves with null if the member is not responding. */
  async probe(id: ReplicaId, timeoutMs: number = BACKGROUND_MS): Promise<number | null> {
    if (!this.#isConnected(id)) return null;
    const response = await this.#replica.ask(id, { method: 'probe' }, deadline(timeoutMs));
    if (response?.kind !== 'probe') return null;
    this.observe(id, response.featureLevel);
    return response.featureLevel;
  }

  /**
   * The members that keep the cluster from rising to `level`. With `trustsRecords`, a member that is not responding is
   * no obstacle if it supported the level when it was last seen.
   */
  async obstacles(level: number, trustsRecords: boolean): Promise<readonly LevelObstacle[]> {
    const others = this.#others();
    const [reported] = await Promise.all([
      Promise.all(others.map(({ replicaId }) => this.probe(replicaId, SURVEY_MS))),
      trustsRecords && this.#fetch(others, deadline(SURVEY_MS)),
    ]);
    return others.flatMap(({ replicaId, name }, index) => {
      const current = reported[index] ?? null;
      const known = current ?? (trustsRecords ? this.#records.get(replicaId)?.level : undefined);
      if (known !== undefined && known >= level) return [];
      return [{ name, isOutdated: known !== undefined, isResponding: current !== null }];
    });
  }

  /** Keeps the records complete, and stored in cluster.json, until the result is disposed of. */
  keep(dataDir: string, log: Log): AsyncDisposable {
    const onError = reportTo(log, 'levels-not-stored', 'Cannot save the feature levels of the members.');
    const worker = new Worker({
      run: async (signal) => {
        await this.#save(dataDir);
        await this.#exchange(signal);
      },
      onError,
    });
    this.#worker = worker;
    this.#replica.onChange(() => this.#wake());
    worker.wake();
    return {
      [Symbol.asyncDispose]: async () => {
        await worker.close();
        await this.#save(dataDir).catch(onError);
      },
    };
  }

  async #save(dataDir: string): Promise<void> {
    await this.#pending.save(dataDir, () => {
      const { state } = this.#replica;
      for (const id of this.#records.keys())
        if (state !== null && isRetired(state, id)) this.#records.delete(id);
      return { levels: [...this.#records.values()] };
    });
  }

  /**
   * On a voter, fetches the records of disconnected members from the other voters, whenever the set of disconnected
   * members or the sessions with voters have changed.
   */
  async #exchange(signal: AbortSignal): Promise<void> {
    const replica = this.#replica;
    const { voters } = replica.raft.configuration;
    if (!voters.includes(replica.id)) return;
    const absent = this.#others().filter(({ replicaId }) => !this.#isConnected(replicaId));
    const sessions = voters.map((voter) => replica.sessions.with(voter)?.openedMs);
    const situation = [absent.map(({ replicaId }) => replicaId), sessions].join(';');
    if (absent.length === 0 || situation === this.#exchanged) return;
    if (await this.#fetch(absent, deadline(SURVEY_MS, signal))) this.#exchanged = situation;
    else this.#worker?.wake(RETRY_MS);
  }

  /**
   * Fetches the records of `members` from the connected voters, and stores those that are newer than this host's.
   * Resolves with true if every connected voter has responded.
   */
  async #fetch(members: readonly Member[], signal: AbortSignal): Promise<boolean> {
    const replica = this.#replica;
    const request = { method: 'member-levels', replicas: members.map(({ replicaId }) => replicaId) } as const;
    const voters = replica.raft.configuration.voters.filter((voter) => this.#isConnected(voter));
    const responses = await Promise.all(voters.map((voter) => replica.ask(voter, request, signal)));
    for (const record of responses.flatMap((one) => (one?.kind === 'member-levels' ? one.levels : [])))
      if (record.seenAt > (this.#records.get(record.replicaId)?.seenAt ?? 0)) this.#store(record);
    return !responses.includes(undefined);
  }

  #store(record: LevelRecord): void {
    const isDowngrade = record.level < (this.#records.get(record.replicaId)?.level ?? 0);
    this.#records.set(record.replicaId, record);
    this.#pending.markChanged();
    // Save a downgrade at once: if a crash lost this record, the cluster could rise above the member's level.
    if (isDowngrade) this.#worker?.wake();
    else this.#wake();
  }

  #wake(): void {
    this.#worker?.wake(isLarge(this.#replica.raft.configuration) ? GATHER_MS : 0);
  }

  #others(): readonly Member[] {
    const { id, state } = this.#replica;
    return [...(state?.members.values() ?? [])].filter(({ replicaId }) => replicaId !== id);
  }

  #isConnected(id: ReplicaId): boolean {
    return this.#replica.sessions.with(id) !== null;
  }
}
