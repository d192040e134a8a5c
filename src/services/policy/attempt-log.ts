/**
 * A week's log of the connection attempts that a policy or `--egress` denies on this host. The kernel records them by
 * address. Before an address may change hands, they are attributed to the container that has it, and moved into this
 * log. Does no I/O.
 */
import type { Denial } from '../../api/applications.ts';
import { DENIAL_DAYS, DENIALS_MAX } from '../../config/limits.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { Ip } from '../../lib/net/ip.ts';

export const DENIAL_MS: number = DENIAL_DAYS * 24 * 3_600_000;
/** How long after a packet its unknown client or server may still be identified as a new container. */
export const IDENTIFICATION_MS = 5_000;
/** The most records of one client, so that a port scan cannot displace the others. */
const PER_CLIENT_MAX = 128;

export interface RecordedAttempt extends Pick<Denial, 'protocol' | 'port' | 'packets'> {
  readonly from: Ip;
  readonly to: Ip;
  /** The Unix time of the last packet. */
  readonly lastMs: number;
}

/**
 * The rules that differ between the logs of policies and of `--egress`. `R` is an attempt with what is known
 * about its ends. `O` has the owners of the addresses at one time, and what they may do.
 */
export interface AttemptRules<R extends RecordedAttempt, O> {
  /** Whether any network keeps records. Without one, the log is emptied. */
  hasNetworks(owners: O): boolean;
  /**
   * Turns an attempt into a record; null if it needs none. The attempt was made while the addresses belonged
   * to `before`, or just as they passed to `after`.
   */
  attribute(attempt: RecordedAttempt, before: O, after: O): R | null;
  /**
   * Updates a record for the present owners; null if the attempt is no longer denied. While the record
   * `isRecent`, an unknown end may be a new container.
   */
  reconsider(record: R, owners: O, isRecent: boolean): R | null;
  /** A record's key. Records with the same key are merged, and their packets summed. */
  keyOf(record: R): string;
  /** A record's client. Records with the same client share one limit. */
  clientOf(record: R): string | null;
  /** True for a record that is reported until the owners change, but not stored. */
  isTransient?(record: R, owners: O): boolean;
  /** True while the runtime has not listed the containers. */
  lacksContainers?(owners: O): boolean;
}

export interface AttemptHistory<R> {
  /** The records, the latest first. */
  readonly records: readonly R[];
  /** The Unix time at which a record was last dropped because of a limit; 0 if never. */
  readonly overflowMs: number;
}

const NO_HISTORY: AttemptHistory<never> = { records: [], overflowMs: 0 };

export class AttemptLog<R extends RecordedAttempt, O> {
  readonly #rules: AttemptRules<R, O>;
  #history: AttemptHistory<R> = NO_HISTORY;
  #owners: O | null = null;
  #isRestored = false;
  /** The time of the oldest attempt that was added while the containers were unknown. */
  #blindSinceMs = Number.POSITIVE_INFINITY;

  constructor(rules: AttemptRules<R, O>) {
    this.#rules = rules;
  }

  /**
   * The records to save. Saving them before the log `isRestored` would lose the records of earlier agents.
   */
  get history(): AttemptHistory<R> {
    return this.#history;
  }

  get isRestored(): boolean {
    return this.#isRestored;
  }

  /** The containers that own the addresses in the kernel's records; null before the first `add`. */
  get owners(): O | null {
    return this.#owners;
  }

  /** Adds what an earlier agent has saved. */
  restore(saved: AttemptHistory<R> | null, nowMs: number): void {
    this.#isRestored = true;
    if (saved === null) return;
    const records = [...this.#history.records, ...saved.records];
    this.#history = { records, overflowMs: Math.max(this.#history.overflowMs, saved.overflowMs) };
    if (this.#owners !== null) this.#history = this.#condense(records, this.#owners, nowMs);
  }

  /** Records that the kernel may have lost attempts. */
  noteOverflow(nowMs: number): void {
    this.#history = { ...this.#history, overflowMs: nowMs };
  }

  /** Adds the attempts since the previous call. The addresses belong to `owners` from now on. */
  add(attempts: readonly RecordedAttempt[], owners: O, nowMs: number): void {
    const rules = this.#rules;
    const before = this.#owners ?? owners;
    if (rules.lacksContainers?.(before))
      this.#blindSinceMs = Math.min(this.#blindSinceMs, ...attempts.map(({ lastMs }) => lastMs));
    const records = this.#recordsWith(attempts, before, owners);
    const lasting = records.filter((record) => !rules.isTransient?.(record, before));
    this.#history = this.#condense(lasting, owners, nowMs);
    this.#owners = owners;
    if (!rules.lacksContainers?.(owners)) this.#blindSinceMs = Number.POSITIVE_INFINITY;
  }

  /** The records, the latest first, together with the attempts that are still in the kernel. */
  report(
    inKernel: readonly RecordedAttempt[],
    nowMs: number,
  ): { readonly records: readonly R[]; readonly isComplete: boolean } {
    const owners = this.#owners;
    if (owners === null) return { records: [], isComplete: true };
    const { records, overflowMs } = this.#condense(
      this.#recordsWith(inKernel, owners, owners),
      owners,
      nowMs,
    );
    const hasOverflowed = overflowMs > 0 && nowMs - overflowMs <= DENIAL_MS;
    return { records, isComplete: !hasOverflowed && !this.#isAtLimit(records) };
  }

  #recordsWith(attempts: readonly RecordedAttempt[], before: O, after: O): readonly R[] {
    const added = attempts.flatMap((attempt) => this.#rules.attribute(attempt, before, after) ?? []);
    return [...this.#history.records, ...added];
  }

  /** Adds up the records of the last week that are still denied, and keeps the latest within the limits. */
  #condense(records: readonly R[], owners: O, nowMs: number): AttemptHistory<R> {
    if (!this.#rules.hasNetworks(owners)) return NO_HISTORY;
    const denied = records.flatMap((record) => {
      const ageMs = nowMs - record.lastMs;
      if (ageMs > DENIAL_MS) return [];
      const isRecent = ageMs < IDENTIFICATION_MS || record.lastMs >= this.#blindSinceMs;
      return this.#rules.reconsider(record, owners, isRecent) ?? [];
    });
    denied.sort((a, b) => b.lastMs - a.lastMs);
    const merged = [...groupBy(denied, this.#rules.keyOf).values()].map((same) => same.reduce(withEarlier));
    const admitted = new Set(this.#byClient(merged).flatMap((same) => same.slice(0, PER_CLIENT_MAX)));
    const kept = merged.filter((record) => admitted.has(record)).slice(0, DENIALS_MAX);
    return { records: kept, overflowMs: kept.length < merged.length ? nowMs : this.#history.overflowMs };
  }

  /**
   * Whether the records have reached the total limit, or that of one client. `overflowMs` is not enough, because
   * files of releases up to 0.5.0 lack it where these limits have dropped a record.
   */
  #isAtLimit(records: readonly R[]): boolean {
    return (
      records.length >= DENIALS_MAX || this.#byClient(records).some(({ length }) => length >= PER_CLIENT_MAX)
    );
  }

  #byClient(records: readonly R[]): readonly (readonly R[])[] {
    return [...groupBy(records, this.#rules.clientOf).values()];
  }
}

/**
 * Merges two records with the same key, and sums their packets. An optional field that only the earlier
 * record has is kept.
 */
function withEarlier<R extends RecordedAttempt>(latest: R, earlier: R): R {
  return { ...earlier, ...latest, packets: latest.packets + earlier.packets };
}
