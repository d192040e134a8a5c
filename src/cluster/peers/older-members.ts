/**
 * Finds the connected members whose version is too old to run beside this one. They keep their sessions, leases and
 * routes, because dropping those could cost the quorum or cut containers off.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { rethrow, Worker } from '../../lib/async/worker.ts';
import { isTooOld } from '../rpc/member-version.ts';
import type { RpcClient } from '../rpc/rpc.ts';
import type { Sessions } from './sessions.ts';

/** The pause before a member that has not told its version is asked again. An agent tells it only once it has started. */
const RETRY_MS = 2_000;

interface AskingReplica extends RpcClient {
  readonly sessions: Pick<Sessions, 'connectedAgents' | 'onChange'>;
  reachesAgent(replica: ReplicaId): boolean;
  nameOf(replica: ReplicaId): string;
}

export class OlderMembers implements AsyncDisposable {
  readonly #replica: AskingReplica;
  readonly #worker: Worker;
  readonly #stopListening: () => void;
  /** The members whose session has opened or closed since they were last asked. */
  readonly #changed: Set<ReplicaId>;
  readonly #older = new Set<ReplicaId>();

  constructor(replica: AskingReplica) {
    this.#replica = replica;
    this.#changed = new Set(replica.sessions.connectedAgents());
    this.#worker = new Worker({ run: (signal) => this.#askChanged(signal), onError: rethrow });
    this.#stopListening = replica.sessions.onChange((member) => {
      this.#changed.add(member);
      this.#worker.wake();
    });
    this.#worker.wake();
  }

  get problems(): readonly Problem[] {
    const names = [...this.#older].map((member) => this.#replica.nameOf(member)).sort();
    return names.length === 0 ? [] : [problem('older-hosts', { names, areUnsupported: true })];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stopListening();
    await this.#worker.close();
  }

  async #askChanged(signal: AbortSignal): Promise<void> {
    const members = [...this.#changed];
    this.#changed.clear();
    await Promise.all(members.map((member) => this.#ask(member, signal)));
    if (this.#changed.size > 0) this.#worker.wake(RETRY_MS);
  }

  async #ask(member: ReplicaId, signal: AbortSignal): Promise<void> {
    const isOld = this.#replica.reachesAgent(member) && (await isTooOld(this.#replica, member, signal));
    if (isOld === null) this.#changed.add(member);
    else if (isOld) this.#older.add(member);
    else this.#older.delete(member);
  }
}
