/**
 * Moves the records of connection attempts that policies deny, or in an audit would deny, from the kernel into a log,
 * and saves the log in denials.json.
 */
import type { Denial } from '../../api/applications.ts';
import { DENIALS_MAX } from '../../config/limits.ts';
import { Worker } from '../../lib/async/worker.ts';
import { StateFile, type StateFormat } from '../../lib/files/state-file.ts';
import { integer, list, oneOf, openObject, type Parsed } from '../../lib/text/strict-json.ts';
import { AttemptLog, type RecordedAttempt } from './attempt-log.ts';
import { POLICY_TABLE } from './attempt-record.ts';
import { AttemptSets, type AttemptSetsOptions } from './attempt-sets.ts';
import { DENIAL_RULES, denialRecord, departures, describeDenials } from './denials.ts';
import { stillUnconfirmed, unconfirmedDenial } from './denials-unconfirmed.ts';
import type { PolicyNetwork } from './policy-networks.ts';

export interface DenialReport {
  /** The denials, the latest first. */
  readonly denials: readonly Denial[];
  readonly isComplete: boolean;
}

export interface DenialKeeperOptions extends Pick<AttemptSetsOptions, 'tables' | 'system' | 'onError'> {
  readonly path: string;
}

const RETRY_MS = 60_000;
const denialFile = openObject({
  formatVersion: oneOf(1),
  overflowMs: integer(0),
  denials: list(denialRecord, DENIALS_MAX),
});

export const DENIALS_FORMAT: StateFormat<Parsed<typeof denialFile>> = {
  schema: denialFile,
  bytesMax: 16 << 20,
};

export class DenialKeeper {
  readonly #log = new AttemptLog(DENIAL_RULES);
  readonly #sets: AttemptSets;
  readonly #file: StateFile<Parsed<typeof denialFile>>;
  /** Reads and writes in the background, so that a stalled disk delays no rule. */
  readonly #saver: Worker;
  /** The attempts dropped because another host has not confirmed a local container's identity. They are never stored. */
  #unconfirmed: readonly RecordedAttempt[] = [];

  constructor({ path, ...options }: DenialKeeperOptions) {
    this.#sets = new AttemptSets({
      ...options,
      table: POLICY_TABLE,
      families: ['ip', 'bridge'],
      onFull: () => this.#log.noteOverflow(Date.now()),
    });
    this.#file = new StateFile(path, DENIALS_FORMAT);
    this.#saver = new Worker({ run: () => this.#save(), retryMs: RETRY_MS, onError: options.onError });
  }

  /** The denials in the log and in the kernel. Throws a NetlinkError. */
  report(): DenialReport {
    const { networks = [], departed = [] } = this.#log.owners ?? {};
    const inKernel = networks.length === 0 ? [] : this.#sets.read();
    const nowMs = Date.now();
    const { records, isComplete } = this.#log.report(inKernel, nowMs);
    const attempts = [...inKernel, ...this.#unconfirmed];
    const unconfirmed = attempts.flatMap((attempt) => unconfirmedDenial(attempt, networks, nowMs) ?? []);
    const denials = [...unconfirmed, ...describeDenials(records, networks, nowMs, departed)];
    denials.sort((a, b) => a.ageSeconds - b.ageSeconds);
    return {
      denials: denials.slice(0, DENIALS_MAX),
      isComplete: isComplete && denials.length <= DENIALS_MAX,
    };
  }

  /** Moves the records in the kernel's sets into the log. Later records are attributed to `networks`. Never rejects. */
  async collect(networks: readonly PolicyNetwork[]): Promise<void> {
    const before = this.#log.owners ?? { networks, departed: [] };
    const attempts = before.networks.length === 0 ? [] : await this.#sets.take();
    const nowMs = Date.now();
    const departed = departures(before.departed, before.networks, networks, nowMs);
    this.#log.add(attempts, { networks, departed }, nowMs);
    this.#unconfirmed = stillUnconfirmed([...attempts, ...this.#unconfirmed], before.networks, networks);
    if (before.networks.length + networks.length > 0) this.#saver.wake();
  }

  async close(): Promise<void> {
    const networks = this.#log.owners?.networks ?? [];
    if (networks.length > 0) {
      await this.collect(networks);
      await this.#saver.finish();
    }
    await this.#saver.close();
  }

  async #save(): Promise<void> {
    if (!this.#log.isRestored) {
      const saved = await this.#file.read();
      this.#log.restore(saved && { records: saved.denials, overflowMs: saved.overflowMs }, Date.now());
    }
    const { records, overflowMs } = this.#log.history;
    const isEmpty = records.length === 0 && overflowMs === 0;
    await this.#file.update(isEmpty ? null : { formatVersion: 1, overflowMs, denials: records });
  }
}
