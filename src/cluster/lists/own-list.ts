/**
 * Numbers the versions of this host's container list, and "settles" the present version: finds a log index at which the
 * log is known to have that list. Hosts that have reached the index can then use their log's copy.
 */
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { TsflannelError } from '../../lib/errors.ts';
import type { Replica } from '../replica/replica.ts';
import type { ListVersion, Offer } from '../rpc/list-protocol.ts';
import { areSameLists, type HostList, loggedList } from '../state/containers/host-list.ts';
import type { NodeId } from '../state/members/node-id.ts';

/** The pause before a list is settled, so that a burst of changes is settled once. */
const SETTLE_MS = 1_000;
const BARRIER_MS = 2_000;
const RETRY_MS = 5_000;

export interface OwnListOptions {
  readonly nodeId: NodeId;
  readonly run: string;
  readonly replica: () => Pick<Replica, 'state' | 'readBarrier'> | null;
  readonly onOffer: (offer: Offer) => void;
  readonly onError: (error: unknown) => void;
}

export class OwnList {
  readonly #options: OwnListOptions;
  readonly #settler: Worker;
  #offer: Offer | null = null;
  #changedIn = 0;

  constructor(options: OwnListOptions) {
    this.#options = options;
    this.#settler = new Worker({ run: (signal) => this.#settle(signal), onError: options.onError });
  }

  get version(): ListVersion {
    return { run: this.#options.run, sequence: this.#offer?.sequence ?? 0 };
  }

  /**
   * The version in which the list's content last changed. A host with this version or a later one has the present
   * list, because later versions only add the log index.
   */
  get lastChange(): ListVersion {
    return { run: this.#options.run, sequence: this.#changedIn };
  }

  set(list: HostList): void {
    if (this.#offer !== null && areSameLists(this.#offer.list, list)) return;
    this.#publish(list, null);
    this.followLog();
  }

  followLog(): void {
    if (this.#offer === null) return;
    const { list, settledAt } = this.#offer;
    const isLogged = this.#indexWith(list) !== null;
    if (isLogged && settledAt === null) this.#settler.wake(SETTLE_MS);
    // Withdraw the log index if the log no longer has the settled list, as when an earlier proposal is committed
    // late.
    if (!isLogged && settledAt !== null) this.#publish(list, null);
  }

  close(): Promise<void> {
    return this.#settler.close();
  }

  /**
   * Publishes the log index at which the log has the present list, after a quorum has confirmed that the
   * local log is current. The local log alone proves nothing: if its disk has stalled, it may equal the list
   * only because it lacks an announcement that all other hosts have.
   */
  async #settle(signal: AbortSignal): Promise<void> {
    const offer = this.#offer;
    if (offer?.settledAt !== null || this.#indexWith(offer.list) === null) return;
    try {
      await this.#options.replica()?.readBarrier(deadline(BARRIER_MS, signal));
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return this.#settler.wake(RETRY_MS);
    }
    const index = this.#indexWith(offer.list);
    if (offer === this.#offer && index !== null) this.#publish(offer.list, index);
  }

  /** The applied log index, if the local state has `list` as this host's list; otherwise null. */
  #indexWith(list: HostList): number | null {
    const state = this.#options.replica()?.state ?? null;
    if (state === null) return null;
    return areSameLists(loggedList(state, this.#options.nodeId), list) ? state.index : null;
  }

  #publish(list: HostList, settledAt: number | null): void {
    const sequence = (this.#offer?.sequence ?? 0) + 1;
    if (settledAt === null) this.#changedIn = sequence;
    this.#offer = { run: this.#options.run, sequence, settledAt, isRelayed: false, list };
    this.#options.onOffer(this.#offer);
  }
}
