/**
 * Announces changes in the names of this host's containers to the cluster, at most once a second. It compares with the
 * names in the log, so a host that was removed or came back with another lease announces all of them anew.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { Replica } from '../cluster/replica.ts';
import { CONTAINER_NAMES_MAX } from '../config/limits.ts';
import { deadline } from '../deadline.ts';
import { TsflannelError } from '../errors.ts';
import type { NodeId } from '../state/lease.ts';
import { differenceBetween, type NamedContainer, type NamesDifference } from '../state/names.ts';
import { Worker } from '../worker.ts';

export interface AnnouncerOptions {
  readonly nodeId: NodeId;
  /** This host's replica; null while its database is damaged. */
  readonly replica: () => Pick<Replica, 'state' | 'propose'> | null;
  /** Returns this host's current containers; null while they are not known, which leaves the announced names as is. */
  readonly own: () => readonly NamedContainer[] | null;
  readonly onError: (error: unknown) => void;
}

const ATTEMPT_MS = 10_000;
const PAUSE_MS = 1_000;
const NONE: readonly NamedContainer[] = [];

export class Announcer implements AsyncDisposable {
  readonly #options: AnnouncerOptions;
  readonly #worker: Worker;
  /** The announced and the local container list when they last agreed, so that the same pair is not compared again. */
  #settled: { readonly announced: unknown; readonly own: unknown } = { announced: null, own: null };
  /** The log index of the last announcement. Comparing with an older state would repeat that announcement. */
  #awaitedIndex = 0;

  constructor(options: AnnouncerOptions) {
    this.#options = options;
    this.#worker = new Worker({ run: (signal) => this.#announce(signal), onError: options.onError });
  }

  /** The error of the last attempt to announce this host's names; null if there was none. */
  get error(): unknown {
    return this.#worker.error;
  }

  /** Announces any changed names. To be called when the containers or the cluster's state may have changed. */
  wake(): void {
    if (this.#difference() !== null) this.#worker.wake();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  /** The difference between this host's names and those in the log; null if there is nothing to announce. */
  #difference(): NamesDifference | null {
    const { nodeId, replica } = this.#options;
    const state = replica()?.state ?? null;
    if (state === null || state.index < this.#awaitedIndex) return null;
    const own = this.#options.own();
    if (own === null) return null;
    const announced = state.names.get(nodeId) ?? NONE;
    if (announced === this.#settled.announced && own === this.#settled.own) return null;
    const difference = differenceBetween(announced, own.slice(0, CONTAINER_NAMES_MAX));
    if (difference.containers.length + difference.gone.length > 0) return difference;
    this.#settled = { announced, own };
    return null;
  }

  async #announce(signal: AbortSignal): Promise<void> {
    const { nodeId } = this.#options;
    const replica = this.#options.replica();
    const difference = this.#difference();
    if (replica === null || difference === null) return;
    const command = { kind: 'set-names', nodeId, ...difference } as const;
    const { index, result } = await replica.propose(command, deadline(ATTEMPT_MS, signal));
    this.#awaitedIndex = index;
    if (result.kind === 'refused') throw new TsflannelError(result.refusal);
    await delay(PAUSE_MS, undefined, { signal }).catch(() => undefined); // the worker sees the abort
    this.wake();
  }
}
