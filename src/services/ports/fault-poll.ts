/**
 * Polls the target hosts of forwarded ports for the reason why a target is not ready. Their announcements carry only
 * a state and no cause, so that every release can read them.
 */
import { isDeepStrictEqual } from 'node:util';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { Worker } from '../../lib/async/worker.ts';
import { mayHaveFault, type Target, type TargetFault, type TargetFaults } from './targets.ts';

/**
 * The pause between two polls. A cause can change while the state stays, as when a first health check fails.
 */
const POLL_MS = 5_000;
/**
 * With many entry hosts, the pause between polls is this long per entry host, so that a target host gets at most
 * five queries a second in total.
 */
const POLL_MS_PER_ENTRY = 200;

/** Queries a host for its faults. Resolves with none if the host gives no response. */
export type QueryFaults = (host: NodeId, signal: AbortSignal) => Promise<readonly TargetFault[]>;

export class FaultPoll implements AsyncDisposable {
  faults: TargetFaults = new Map();
  readonly #query: QueryFaults;
  readonly #onChange: () => void;
  readonly #worker: Worker;
  #watched: readonly (readonly [host: NodeId, state: Target['state']])[] = [];
  #pollMs = POLL_MS;

  constructor(query: QueryFaults, onChange: () => void, onError: (error: unknown) => void) {
    this.#query = query;
    this.#onChange = onChange;
    this.#worker = new Worker({ run: (signal) => this.#poll(signal), onError });
  }

  /** Sets the targets to poll. `entryCount` is the number of hosts that watch the same target hosts. */
  watch(targets: readonly Target[], entryCount: number): void {
    this.#pollMs = Math.max(POLL_MS, entryCount * POLL_MS_PER_ENTRY);
    const before = this.#watched;
    const others = targets.filter((target) => !target.host.isOwn && mayHaveFault(target));
    this.#watched = others.map(({ host, state }) => [host.nodeId, state]);
    if (!isDeepStrictEqual(this.#watched, before)) this.#worker.wake();
  }

  /** Resolves after a poll that has begun after this call. */
  refresh(): Promise<void> {
    return this.#worker.finish();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  async #poll(signal: AbortSignal): Promise<void> {
    const hosts = [...new Set(this.#watched.map(([host]) => host))];
    const responses = hosts.map(async (host) => [host, await this.#query(host, signal)] as const);
    const before = this.faults;
    this.faults = new Map(await Promise.all(responses));
    if (!isDeepStrictEqual(this.faults, before)) this.#onChange();
    if (hosts.length > 0) this.#worker.wake(this.#pollMs);
  }
}
