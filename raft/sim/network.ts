/**
 * The network between simulated replicas. Loses, duplicates, delays and reorders messages. Partitions apply to each
 * direction separately, so one direction may work while the other does not. Messages are frozen and not copied, so a
 * core that changes a message after sending it throws an error.
 */
import type { Message } from '../core/messages.ts';
import type { ReplicaId } from '../core/types.ts';
import type { Random } from './random.ts';
import type { Timeline } from './timeline.ts';

export interface NetworkParameters {
  readonly dropProbability: number;
  readonly duplicateProbability: number;
  readonly delayMsMin: number;
  readonly delayMsMax: number;
  /** The probability that a message is delayed by up to `slowMsMax`. */
  readonly slowProbability: number;
  readonly slowMsMax: number;
}

/** The simulated network. `Stamp` is the type of the sender's metadata that is delivered with each message. */
export class SimulatedNetwork<Stamp> {
  /** How often messages were `dropped`, `duplicated`, `slow` or `cut`, in total and for each kind of message. */
  readonly counts: Map<string, number> = new Map();
  parameters: NetworkParameters;
  readonly #timeline: Timeline;
  readonly #random: Random;
  readonly #deliver: (message: Message, stamp: Stamp) => void;
  #cut: (from: ReplicaId, to: ReplicaId) => boolean = () => false;
  /**
   * The replica whose TLS streams are blocked, if any: it can send and receive only messages that fit into a datagram.
   */
  streamsBlocked: ReplicaId | null = null;
  /** The time by which every message that was sent so far has arrived. */
  lastArrivalAt = 0;

  constructor(parts: {
    timeline: Timeline;
    random: Random;
    parameters: NetworkParameters;
    deliver: (message: Message, stamp: Stamp) => void;
  }) {
    this.#timeline = parts.timeline;
    this.#random = parts.random;
    this.parameters = parts.parameters;
    this.#deliver = parts.deliver;
  }

  send(message: Message, stamp: Stamp): void {
    freeze(message);
    const { dropProbability, duplicateProbability } = this.parameters;
    if (this.#random.chance(dropProbability)) {
      this.#count('dropped', message);
      return;
    }
    this.#transmit(message, stamp);
    if (this.#random.chance(duplicateProbability)) {
      this.#count('duplicated', message);
      this.#transmit(message, stamp);
    }
  }

  /** Replaces the present partition. Also affects messages that are already under way. */
  cut(isCut: (from: ReplicaId, to: ReplicaId) => boolean): void {
    this.#cut = isCut;
  }

  /** True if nothing gets from `from` to `to`. */
  isCut(from: ReplicaId, to: ReplicaId): boolean {
    return this.#cut(from, to);
  }

  /** Ends this partition unless a newer one has replaced it. Without an argument, ends any partition. */
  heal(isCut: (from: ReplicaId, to: ReplicaId) => boolean = this.#cut): boolean {
    if (isCut !== this.#cut) return false;
    this.#cut = () => false;
    return true;
  }

  #isStreamBlocked(message: Message): boolean {
    const isConcerned = message.from === this.streamsBlocked || message.to === this.streamsBlocked;
    return isConcerned && needsStream(message);
  }

  #count(what: string, { kind }: Message): void {
    const counts = this.counts;
    for (const name of [what, `${what} ${kind}`]) counts.set(name, (counts.get(name) ?? 0) + 1);
  }

  #transmit(message: Message, stamp: Stamp): void {
    const { delayMsMin, delayMsMax, slowProbability, slowMsMax } = this.parameters;
    const slow = this.#random.chance(slowProbability);
    if (slow) this.#count('slow', message);
    const delayMs = this.#random.integer(delayMsMin, slow ? slowMsMax : delayMsMax);
    this.lastArrivalAt = Math.max(this.lastArrivalAt, this.#timeline.now + delayMs);
    this.#timeline.after(delayMs, () => {
      const isCut = this.#cut(message.from, message.to) || this.#isStreamBlocked(message);
      if (isCut) this.#count('cut', message);
      else this.#deliver(message, stamp);
    });
  }
}

/**
 * True if a message needs a TLS stream: a snapshot chunk, or an append request with a command. The simulation treats
 * every command as too large for a datagram.
 */
function needsStream(message: Message): boolean {
  if (message.kind === 'snapshot-chunk') return true;
  return message.kind === 'append-request' && message.entries.some(({ kind }) => kind === 'command');
}

function freeze(message: Message): void {
  Object.freeze(message);
  if (message.kind === 'append-request') Object.freeze(message.entries);
}
