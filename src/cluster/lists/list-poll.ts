/** Follows the feed of one other agent. Each request waits there until the feed has changed. */
import type { ReplicaId } from '../../../raft/index.ts';
import { Worker } from '../../lib/worker.ts';
import type { Replica } from '../replica/replica.ts';
import type { ListVersion, Update } from '../rpc/list-protocol.ts';
import type { NodeId } from '../state/members/node-id.ts';

/** The pause between two requests, in which changes gather. */
const PAUSE_MS = 25;
const RETRY_MS = 250;
/** An older agent is upgraded by a restart, and its new session gets a new poll. */
const OLDER_AGENT_MS = 60_000;

export interface ListPollOptions {
  readonly replica: Pick<Replica, 'ask'>;
  readonly peer: ReplicaId;
  /** Whether the peer is a voter, and so may pass on the lists of other hosts. */
  readonly all: boolean;
  readonly ownVersion: () => ListVersion;
  /** Returns the hosts whose lists are needed whole. */
  readonly onUpdates: (updates: readonly Update[]) => readonly NodeId[];
  /** Called when all offers of the peer have ended. */
  readonly onReset: () => void;
  readonly onError: (error: unknown) => void;
}

export class ListPoll {
  readonly all: boolean;
  readonly #options: ListPollOptions;
  readonly #worker: Worker;
  readonly #missing = new Set<NodeId>();
  #request = new AbortController();
  #run = '';
  #since = 0;

  constructor(options: ListPollOptions) {
    this.all = options.all;
    this.#options = options;
    this.#worker = new Worker({ run: () => this.#poll(), onError: options.onError });
    this.#worker.wake();
  }

  /** Whether the peer has told of a version of a host's list that is still to be fetched. */
  lacks(host: NodeId): boolean {
    return this.#missing.has(host);
  }

  /** Sends the request again. It may be waiting on a replaced session, whose other end is gone. */
  repeat(): void {
    this.#request.abort();
    this.#worker.wake();
  }

  close(): Promise<void> {
    this.#request.abort();
    return this.#worker.close();
  }

  async #poll(): Promise<void> {
    this.#request = new AbortController();
    const { signal } = this.#request;
    const { replica, peer, all, ownVersion, onUpdates } = this.#options;
    const cursor = { run: this.#run, since: this.#since, missing: [...this.#missing] };
    // The request needs no timeout, because it ends with its session.
    const response = await replica.ask(peer, { method: 'lists', all, ...cursor, own: ownVersion() }, signal);
    if (signal.aborted) return;
    if (response?.kind !== 'lists') {
      this.#reset();
      const isOlder = response?.kind === 'refused' && response.refusal.code === 'not-understood';
      return this.#worker.wake(isOlder ? OLDER_AGENT_MS : RETRY_MS);
    }
    if (response.run !== this.#run) this.#reset();
    this.#run = response.run;
    this.#since = response.revision;
    for (const { nodeId } of response.updates) this.#missing.delete(nodeId);
    for (const host of onUpdates(response.updates)) this.#missing.add(host);
    this.#worker.wake(PAUSE_MS);
  }

  #reset(): void {
    this.#run = '';
    this.#missing.clear();
    this.#options.onReset();
  }
}
