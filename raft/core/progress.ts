/**
 * The leader's replication state for one peer: how much of the log the peer has, and what may be sent to it
 * next.
 *
 *     probe ──accepted──► replicate          one message at a time / a window of messages
 *       ▲  ▲                  │ timeout, or third gap without progress
 *       │  └──────────────────┘
 *       └── snapshot ◄── probe, replicate    when the next entry for the peer is compacted
 *
 * A lost datagram does not end `replicate`: the peer's rejection names the gap, and the leader resends from
 * there. Timers run only while a message is unacknowledged, and stop after a few attempts; the next heartbeat
 * response then resumes sending.
 */
import type { RaftOptions } from './options.ts';
import { RoundTrip } from './round-trip.ts';
import { assert, type EntryId, type LogIndex, type Snapshot, toLogIndex } from './types.ts';

interface Sent {
  readonly last: LogIndex;
  readonly bytes: number;
  readonly at: number;
}

export type ProgressState =
  | { readonly kind: 'probe'; awaiting: boolean }
  | { readonly kind: 'replicate'; readonly inflight: Inflight; gaps: number; resentAt: number }
  | SnapshotState;

interface SnapshotState {
  readonly kind: 'snapshot';
  readonly snapshot: Snapshot;
  /**
   * How many bytes of the snapshot the peer holds. Null until it reports: it may have some from an earlier
   * transfer.
   */
  received: number | null;
  /** Offset of the next chunk, or null when everything was sent. */
  next: number | null;
  /** When chunks were last resent because of a gap. */
  resentAt: number;
  /**
   * True if a resend is pending: the peer reported a gap so soon after the last resend that it may be the
   * same gap.
   */
  hasGap: boolean;
}

/** What a heartbeat response tells the leader. */
export interface HeartbeatAnswer {
  readonly sequence: number;
  readonly sentAt: number;
  /** The end of the peer's log, which may differ from the leader's log. */
  readonly lastIndex: LogIndex;
}

/** After this many gaps in a peer's log without progress, the leader goes back to the `probe` state. */
const GAPS_MAX = 3;

/** The unacknowledged append requests, oldest first. Bounded in bytes and in messages. */
export class Inflight {
  #sent: Sent[] = [];
  #bytes = 0;
  readonly #bytesMax: number;
  readonly #messagesMax: number;

  constructor(bytesMax: number, messagesMax: number) {
    this.#bytesMax = bytesMax;
    this.#messagesMax = messagesMax;
  }

  get oldest(): Sent | undefined {
    return this.#sent[0];
  }

  /**
   * True if the window has no room for another request. One message may exceed the byte limit; otherwise an
   * entry larger than the limit could never be sent.
   */
  get isFull(): boolean {
    return this.#sent.length >= this.#messagesMax || this.#bytes >= this.#bytesMax;
  }

  add(sent: Sent): void {
    assert(!this.isFull, 'sending beyond the window');
    this.#sent.push(sent);
    this.#bytes += sent.bytes;
  }

  /** Removes the messages up to `match`. Acknowledgements are cumulative. */
  freeTo(match: LogIndex): void {
    const kept = this.#sent.findIndex((sent) => sent.last > match);
    const freed = this.#sent.splice(0, kept === -1 ? this.#sent.length : kept);
    for (const sent of freed) this.#bytes -= sent.bytes;
  }

  clear(): void {
    this.#sent = [];
    this.#bytes = 0;
  }
}

export class Progress {
  readonly #options: RaftOptions;
  readonly #roundTrip: RoundTrip;
  /** Up to this index the peer's log is durable and equal to the leader's. Invariant: match < next. */
  #match: LogIndex = toLogIndex(0);
  /** The index of the next entry to send. */
  #next: LogIndex;
  #state: ProgressState = { kind: 'probe', awaiting: false };
  #retransmitAt = Number.POSITIVE_INFINITY;
  /** Consecutive timeouts without a response. */
  #timeouts = 0;
  /** The highest commit index that was sent in an append request. */
  #commitSent: LogIndex = toLogIndex(0);
  /** When to send a new commit index in a request without entries; infinity if none is pending. */
  noticeAt: number = Number.POSITIVE_INFINITY;
  /** The send time of the latest heartbeat to which the peer has responded. */
  activeAt: number;
  heartbeatAt: number;
  /** Since when the peer is a voter under this leader; null for a learner. */
  voterSince: number | null = null;
  /** The longer heartbeat interval of a learner in a large cluster; undefined for other peers. */
  slowHeartbeatMs: number | undefined;
  /** The sequence number of the latest heartbeat to which the peer has responded. */
  answeredSequence = 0;

  constructor(next: LogIndex, options: RaftOptions, now: number) {
    this.#options = options;
    this.#roundTrip = new RoundTrip(options.retransmitMsInitial, options.retransmitMsMin);
    this.#next = next;
    this.activeAt = now;
    this.heartbeatAt = now;
  }

  get match(): LogIndex {
    return this.#match;
  }

  get next(): LogIndex {
    return this.#next;
  }

  get state(): Readonly<ProgressState> {
    return this.#state;
  }

  get retransmitAt(): number {
    return this.#retransmitAt;
  }

  get commitSent(): LogIndex {
    return this.#commitSent;
  }

  get canSend(): boolean {
    if (this.#state.kind === 'probe') return !this.#state.awaiting;
    if (this.#state.kind !== 'replicate') return false;
    const { inflight } = this.#state;
    return this.getsBatches ? inflight.oldest === undefined : !inflight.isFull;
  }

  /** True for a learner that gets only committed entries, one request at a time (`batchesForLearners`). */
  get getsBatches(): boolean {
    return this.voterSince === null && this.#options.batchesForLearners === true;
  }

  /**
   * Records a sent append request that ends at index `last`. Without entries, `bytes` is 0 and `last` is
   * `prev.index`.
   */
  appendSent(last: LogIndex, bytes: number, commit: LogIndex, now: number): void {
    assert(this.canSend && last + 1 >= this.#next, `append up to ${last} sent, ${this.#next} is next`);
    if (commit > this.#commitSent) this.#commitSent = commit;
    this.noticeAt = Number.POSITIVE_INFINITY;
    if (bytes > 0) this.#roundTrip.sent(last, now);

    if (this.#state.kind === 'probe') {
      this.#state.awaiting = true;
      this.#arm(now);
    } else if (this.#state.kind === 'replicate' && bytes > 0) {
      this.#state.inflight.add({ last, bytes, at: now });
      this.#next = toLogIndex(last + 1);
      if (this.#retransmitAt === Number.POSITIVE_INFINITY) this.#arm(now);
    }
  }

  /** Starts sending `snapshot`. It is sent to its end even if the leader takes a newer one meanwhile. */
  snapshotStarted(snapshot: Snapshot): void {
    const resentAt = Number.NEGATIVE_INFINITY;
    this.#state = { kind: 'snapshot', snapshot, received: null, next: 0, resentAt, hasGap: false };
  }

  /** The next chunk that may be sent. Only the first is sent until the peer responds; then a whole window. */
  get nextChunk(): { readonly snapshot: Snapshot; readonly offset: number } | null {
    if (this.#state.kind !== 'snapshot' || this.#state.next === null) return null;
    const { snapshot, received, next } = this.#state;
    const isOpen = received === null ? next === 0 : next - received < this.#options.maxSnapshotInflightBytes;
    return isOpen ? { snapshot, offset: next } : null;
  }

  chunkSent(bytes: number, now: number): void {
    assert(this.#state.kind === 'snapshot' && this.#state.next !== null, 'a chunk without a snapshot');
    const end = this.#state.next + bytes;
    this.#state.next = end < this.#state.snapshot.data.length ? end : null;
    this.#awaitChunks(this.#state, now);
  }

  /**
   * Records the peer's report that it holds `received` bytes of the snapshot whose last entry is `last`.
   * Returns true if the peer holds more bytes than before.
   */
  chunksReceived(last: EntryId, received: number, now: number): boolean {
    const state = this.#state;
    if (state.kind !== 'snapshot' || state.snapshot.meta.last.index !== last.index) return false;
    if (received > state.snapshot.data.length) return false;

    this.#timeouts = 0;
    const before = state.received;
    if (before === null || received > before) {
      state.received = received;
      this.#awaitChunks(state, now);
      if (before === null || (state.next !== null && state.next < received)) state.next = received;
      return received > (before ?? 0);
    }

    // The peer reports no more bytes than before: a chunk was lost, or the peer has started over.
    const resendAt = state.resentAt + this.#options.retransmitMsInitial;
    state.received = received;
    if (now >= resendAt) this.#resumeSnapshot(state, now);
    else {
      state.hasGap = true;
      this.#retransmitAt = Math.min(this.#retransmitAt, resendAt);
    }
    return false;
  }

  /**
   * Restarts the timer of a snapshot transfer. The timer is short while the peer is known to lack a chunk, even if
   * other chunks have arrived. A long pause would count as stalled replication: the leader would step down, and the
   * next leader would start over with its own snapshot.
   */
  #awaitChunks({ hasGap }: SnapshotState, now: number): void {
    this.#retransmitAt = now + (hasGap ? this.#options.retransmitMsInitial : this.#options.snapshotRetryMs);
  }

  #resumeSnapshot(state: SnapshotState, now: number): void {
    state.next = state.received ?? 0;
    state.resentAt = now;
    state.hasGap = false;
    this.#retransmitAt = Number.POSITIVE_INFINITY;
  }

  /** Stops sending to an unresponsive peer. Its next heartbeat response resumes sending. */
  pause(): void {
    this.#probe(this.#resumeFrom, true);
  }

  /**
   * Records that the peer's log matches ours up to `match`. `reachable` tells whether our log still has the
   * entries after `match`. Returns true if `match` is higher than before.
   */
  accepted(match: LogIndex, reachable: boolean, now: number): boolean {
    const news = match > this.#match;
    this.#timeouts = 0;
    if (news) {
      this.#match = match;
      if (this.#next <= match) this.#next = toLogIndex(match + 1);
      this.#roundTrip.acknowledged(match, now);
    }

    switch (this.#state.kind) {
      case 'probe':
        // Even a delayed acknowledgement ends probing: in this term, the logs match up to `match`.
        if (match === this.#match) this.#replicate();
        break;
      case 'snapshot':
        if (news && reachable) this.#replicate();
        break;
      case 'replicate':
        if (!news) break;
        this.#state.inflight.freeTo(match);
        this.#state.gaps = 0;
        this.#retransmitAt = Number.POSITIVE_INFINITY;
        if (this.#state.inflight.oldest !== undefined) this.#arm(now);
        break;
    }
    return news;
  }

  /**
   * Records that the peer rejected the append request whose `prev.index` was `rejected`. `candidate` is the
   * highest index up to which the two logs may still match.
   */
  rejected(rejected: LogIndex, candidate: LogIndex, now: number): void {
    // The rejection is outdated: the peer has acknowledged that entry since.
    if (rejected <= this.#match) return;
    this.#timeouts = 0;
    const next = toLogIndex(Math.max(this.#match, Math.min(candidate, rejected - 1)) + 1);

    switch (this.#state.kind) {
      case 'probe':
        // Only the rejection of the current probe moves the guess; a duplicate of an earlier one does not.
        if (rejected + 1 === this.#next) this.#probe(next, false);
        break;
      case 'replicate':
        if (rejected < this.#next) this.#gap(next, now);
        break;
      case 'snapshot':
        break;
    }
  }

  /** Records that the peer is alive, and uses the end of its log to detect lost messages. */
  heartbeatAnswered({ sequence, sentAt, lastIndex }: HeartbeatAnswer, now: number): void {
    if (sentAt > this.activeAt) this.activeAt = sentAt;
    if (sequence > this.answeredSequence) this.answeredSequence = sequence;

    const next = toLogIndex(Math.max(this.#match, Math.min(this.#next - 1, lastIndex)) + 1);
    switch (this.#state.kind) {
      case 'probe':
        // The retransmission timer has given up on this peer, which has now responded. Probe again.
        if (this.#state.awaiting && this.#retransmitAt === Number.POSITIVE_INFINITY) this.#probe(next, false);
        break;
      case 'replicate': {
        const { oldest } = this.#state.inflight;
        // The peer got this heartbeat but lacked entries that were sent before it, so those were lost.
        if (oldest !== undefined && oldest.at < sentAt && next < this.#next) this.#gap(next, now);
        break;
      }
      case 'snapshot':
        // The snapshot is installed, but the acknowledgement was lost. Probe with an append request. An old
        // heartbeat response must not move `next` back below `match`.
        if (lastIndex === this.#state.snapshot.meta.last.index) {
          this.#probe(toLogIndex(Math.max(lastIndex, this.#match) + 1), false);
        }
        break;
    }
  }

  /**
   * Handles the retransmission timeout, if it is due: probes again, or resends snapshot chunks after a
   * reported gap.
   */
  expire(now: number): void {
    if (now < this.#retransmitAt) return;
    if (this.#state.kind === 'snapshot' && this.#state.hasGap) {
      this.#resumeSnapshot(this.#state, now);
      return;
    }

    this.#timeouts += 1;
    this.#probe(this.#resumeFrom, false);
  }

  /**
   * Records that a new connection to the peer is open, and resends at once, because messages on the old
   * connection may be lost.
   */
  reachable(now: number): void {
    this.heartbeatAt = now;
    if (this.#state.kind === 'snapshot') this.#resumeSnapshot(this.#state, now);
    else if (this.#state.kind === 'probe') this.#probe(this.#resumeFrom, false);
  }

  /**
   * The index at which sending resumes. While probing, this is the current guess `#next` and not `match` + 1,
   * because `match` may still be 0 or far below the index where the logs really diverge.
   */
  get #resumeFrom(): LogIndex {
    return this.#state.kind === 'probe' ? this.#next : toLogIndex(this.#match + 1);
  }

  #probe(next: LogIndex, awaiting: boolean): void {
    this.#state = { kind: 'probe', awaiting };
    this.#next = next;
    this.#retransmitAt = Number.POSITIVE_INFINITY;
    this.#roundTrip.lost();
  }

  #replicate(): void {
    const { maxInflightBytes, maxInflightMessages } = this.#options;
    this.#state = {
      kind: 'replicate',
      inflight: new Inflight(maxInflightBytes, maxInflightMessages),
      gaps: 0,
      resentAt: Number.NEGATIVE_INFINITY,
    };
    this.#next = toLogIndex(this.#match + 1);
    this.#retransmitAt = Number.POSITIVE_INFINITY;
  }

  /** Resends from `next`, where the peer's log has a gap. After `GAPS_MAX` gaps in a row, probes instead. */
  #gap(next: LogIndex, now: number): void {
    if (this.#state.kind !== 'replicate') return;
    // After a loss, the peer rejects every request that was under way. Ignore those for one round trip.
    if (now - this.#state.resentAt < this.#roundTrip.rtt) return;

    this.#state.gaps += 1;
    if (this.#state.gaps >= GAPS_MAX) {
      this.#probe(next, false);
      return;
    }

    this.#state.resentAt = now;
    this.#state.inflight.clear();
    this.#next = next;
    this.#retransmitAt = Number.POSITIVE_INFINITY;
    this.#roundTrip.lost();
  }

  /**
   * Starts the retransmission timer, with exponential backoff. Once the backoff exceeds the heartbeat
   * interval, no timer is set, because the next heartbeat response resumes sending sooner.
   */
  #arm(now: number): void {
    // The responses of hundreds of learners queue up at the leader; resending early would add to them.
    const least = this.getsBatches ? (this.slowHeartbeatMs ?? this.#options.heartbeatMs) : 0;
    const wait = Math.max(least, this.#roundTrip.timeout) * 2 ** this.#timeouts;
    const givesUp = this.#timeouts > 0 && wait > this.#options.heartbeatMs;
    this.#retransmitAt = givesUp ? Number.POSITIVE_INFINITY : now + wait;
  }
}
