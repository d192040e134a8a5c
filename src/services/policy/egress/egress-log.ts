/** This host's attempts of the last week to leave a limited network. It is given the kernel's records, and does no I/O. */
import type { EgressDenial } from '../../../api/applications.ts';
import { DENIALS_MAX } from '../../../config/limits.ts';
import { integer, list, object, type Parsed } from '../../../lib/strict-json.ts';
import { ATTEMPTS_MAX } from '../attempt-record.ts';
import { DENIAL_MS, type RecordedAttempt } from '../denials.ts';
import {
  attributeAttempt,
  currentRecords,
  describeRecords,
  type EgressRecord,
  egressRecord,
  type Senders,
  withinLimits,
} from './egress-records.ts';

export const egressHistory = object({
  records: list(egressRecord, DENIALS_MAX),
  /** The Unix time at which a limit last cost a record; 0 if never. */
  overflowMs: integer(0),
});
export type EgressHistory = Parsed<typeof egressHistory>;
export const NO_EGRESS_HISTORY: EgressHistory = { records: [], overflowMs: 0 };

export interface EgressReport {
  /** The latest first. */
  readonly denials: readonly EgressDenial[];
  readonly isComplete: boolean;
}

/** How long after a packet its container may still become known. */
const ARRIVAL_MS = 10_000;

export class EgressLog {
  #history: EgressHistory;
  /** Those to whom the kernel's records refer. */
  #senders: Senders | null = null;
  /** While the containers are not known, the time of the oldest attempt that has been added meanwhile. */
  #blindSinceMs = Number.POSITIVE_INFINITY;

  constructor(history: EgressHistory) {
    this.#history = history;
  }

  get history(): EgressHistory {
    return this.#history;
  }

  /** Adds the attempts since the previous call. The addresses belong to `senders` from now on. */
  add(attempts: readonly RecordedAttempt[], senders: Senders, nowMs: number): void {
    if (!this.#senders?.containers)
      this.#blindSinceMs = Math.min(this.#blindSinceMs, ...attempts.map(({ lastMs }) => lastMs));
    this.#history = senders.networks.length === 0 ? NO_EGRESS_HISTORY : this.#with(attempts, senders, nowMs);
    this.#senders = senders;
    if (senders.containers !== null) this.#blindSinceMs = Number.POSITIVE_INFINITY;
  }

  /** `attempts` are those that are still in the kernel. */
  report(attempts: readonly RecordedAttempt[], nowMs: number): EgressReport {
    if (this.#senders === null) return { denials: [], isComplete: true };
    const { records, overflowMs } = this.#with(attempts, this.#senders, nowMs);
    return {
      denials: describeRecords(records, this.#senders, nowMs),
      isComplete: nowMs - overflowMs > DENIAL_MS,
    };
  }

  #with(attempts: readonly RecordedAttempt[], senders: Senders, nowMs: number): EgressHistory {
    const before = this.#senders ?? senders;
    const added = attempts.flatMap(
      (attempt) => attributeAttempt(attempt, before) ?? attributeAttempt(attempt, senders) ?? [],
    );
    const records = [...this.#history.records, ...added].map((record) => {
      const mayHaveArrived = record.lastMs >= Math.min(nowMs - ARRIVAL_MS, this.#blindSinceMs);
      return record.client === null && mayHaveArrived ? withClient(record, senders) : record;
    });
    const all = currentRecords(records, senders, nowMs);
    const kept = withinLimits(all);
    const isFull = attempts.length >= ATTEMPTS_MAX || kept.length < all.length;
    return { records: kept, overflowMs: isFull ? nowMs : this.#history.overflowMs };
  }
}

/** A bridge's subnet may have passed to another project, whose containers did not make the attempt. */
function withClient(record: EgressRecord, senders: Senders): EgressRecord {
  const found = attributeAttempt(record, senders);
  return found !== null && (record.project ?? found.project) === found.project ? found : record;
}
