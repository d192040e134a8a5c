/**
 * Tracks which changes were handed to the disk and which the disk has confirmed. Collects all changes since
 * the last batch, together with the messages that must wait for them, into one Persist. Batches are confirmed
 * in order, so a confirmation also covers all earlier batches.
 *
 * An entry may be truncated and replaced while its batch is still being written. The truncation then lowers
 * `last` of every unconfirmed batch, so that the late confirmation does not mark the new entry as durable.
 */
import type { Persist } from './effects.ts';
import { entryBytes, type RaftLog } from './log.ts';
import type { Message } from './messages.ts';
import { assert, type HardState, type LogIndex, type Snapshot, toLogIndex, ZERO_ENTRY } from './types.ts';

interface Batch {
  readonly seq: number;
  readonly givenAt: number;
  readonly bytes: number;
  readonly hardState: HardState;
  /** The end of the log that this batch makes durable. */
  last: LogIndex;
}

export class Journal {
  #seq = 0;
  readonly #underWay: Batch[] = [];
  #waitingBytes = 0;
  /** The end of the durable log. Invariant: stable <= submitted <= last index of the log. */
  #stable: LogIndex;
  /** The end of the log that was given to the disk. */
  #submitted: LogIndex;
  #durable: HardState;
  #submittedHardState: HardState;
  #truncateFrom: LogIndex | null = null;
  #snapshot: Snapshot | null = null;
  #compactTo: LogIndex | null = null;
  #thenSend: Message[] = [];

  constructor(hardState: HardState, lastIndex: LogIndex) {
    this.#durable = hardState;
    this.#submittedHardState = hardState;
    this.#stable = lastIndex;
    this.#submitted = lastIndex;
  }

  get stable(): LogIndex {
    return this.#stable;
  }

  get submitted(): LogIndex {
    return this.#submitted;
  }

  /** The hard state of the last confirmed batch. */
  get durable(): HardState {
    return this.#durable;
  }

  /** Sends `message` when everything up to now is durable. */
  sendAfter(message: Message): void {
    if (message.kind === 'append-accepted') {
      // Acknowledgements are cumulative, so a batch needs only the highest acknowledgement for each leader.
      const at = this.#thenSend.findIndex((m) => m.kind === 'append-accepted' && m.to === message.to);
      const earlier = this.#thenSend[at];
      if (earlier?.kind === 'append-accepted') {
        if (message.match > earlier.match) this.#thenSend[at] = message;
        return;
      }
    }
    this.#thenSend.push(message);
  }

  /**
   * Drops the messages that wait for the next write. Called when the term changes: receivers ignore messages
   * of an old term, and the entries that these messages acknowledge may be replaced before the write.
   */
  forgetMessages(): void {
    this.#thenSend = [];
  }

  /**
   * Records that the log was truncated at `from`. The log on disk is truncated only if it was given those entries.
   */
  truncated(from: LogIndex): void {
    if (from <= this.#submitted) {
      this.#truncateFrom =
        this.#truncateFrom === null || from < this.#truncateFrom ? from : this.#truncateFrom;
    }
    this.#clamp(toLogIndex(from - 1));
  }

  compacted(snapshot: Snapshot, compactTo: LogIndex): void {
    this.#snapshot = snapshot;
    this.#compactTo = compactTo;
  }

  /** Records that `snapshot` replaced the whole log. Earlier batches then make no entry durable. */
  restored(snapshot: Snapshot): void {
    const { index } = snapshot.meta.last;
    if (this.#submitted > index || this.#truncateFrom !== null) this.#truncateFrom = toLogIndex(index + 1);
    this.#clamp(ZERO_ENTRY.index);
    this.#submitted = index;
    this.#snapshot = snapshot;
    this.#compactTo = index;
  }

  /** When the oldest unconfirmed batch was given to the disk; null if there is none. */
  get waitingSince(): number | null {
    return this.#underWay[0]?.givenAt ?? null;
  }

  /** Bytes of the entries in unconfirmed batches. */
  get waitingBytes(): number {
    return this.#waitingBytes;
  }

  /** Returns all changes since the last batch, or null if there is nothing to write or to send. */
  take(hardState: HardState, log: RaftLog, now: number): Persist | null {
    const entries =
      this.#submitted < log.lastIndex ? log.slice(toLogIndex(this.#submitted + 1), log.lastIndex) : [];

    const { term, vote } = this.#submittedHardState;
    const nothing =
      entries.length === 0 &&
      this.#truncateFrom === null &&
      this.#snapshot === null &&
      this.#thenSend.length === 0 &&
      hardState.term === term &&
      hardState.vote === vote;
    if (nothing) return null;

    this.#seq += 1;
    const persist: Persist = {
      seq: this.#seq,
      hardState,
      truncateFrom: this.#truncateFrom,
      entries,
      snapshot: this.#snapshot,
      compactTo: this.#compactTo,
      thenSend: this.#thenSend,
    };

    this.#submitted = log.lastIndex;
    this.#submittedHardState = hardState;
    const bytes = entries.reduce((sum, entry) => sum + entryBytes(entry), 0);
    this.#underWay.push({ seq: this.#seq, givenAt: now, bytes, hardState, last: this.#submitted });
    this.#waitingBytes += bytes;

    this.#truncateFrom = null;
    this.#snapshot = null;
    this.#compactTo = null;
    this.#thenSend = [];
    return persist;
  }

  persisted(seq: number): void {
    const batch = this.#underWay.shift();
    assert(batch?.seq === seq, `batch ${seq} confirmed, ${batch?.seq ?? 'none'} is next`);
    this.#waitingBytes -= batch.bytes;
    this.#durable = batch.hardState;
    if (batch.last > this.#stable) this.#stable = batch.last;
  }

  /** Forgets that entries after `last` are on the disk or on their way to it. */
  #clamp(last: LogIndex): void {
    for (const batch of this.#underWay) if (batch.last > last) batch.last = last;
    if (this.#stable > last) this.#stable = last;
    if (this.#submitted > last) this.#submitted = last;
  }
}
