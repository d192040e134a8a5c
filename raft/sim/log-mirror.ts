/**
 * The checker's copy of one replica's log, reconstructed from the replica's effects without asking the core. Entries up
 * to the index `#base` are committed, and are looked up in the SafetyLedger instead.
 */
import type { Persist } from '../core/effects.ts';
import {
  type Configuration,
  type Entry,
  type LogIndex,
  type ReplicaId,
  type Term,
  toLogIndex,
} from '../core/types.ts';
import { check, extend, type Prefix, type SafetyLedger } from './safety-ledger.ts';

interface Placed {
  readonly index: LogIndex;
  readonly configuration: Configuration;
}

export class LogMirror {
  readonly #owner: ReplicaId;
  readonly #ledger: SafetyLedger;
  #base: LogIndex;
  #entries: Prefix[] = [];
  /** The configurations after the base, oldest first. */
  #configurations: Placed[] = [];

  constructor(owner: ReplicaId, ledger: SafetyLedger, base: LogIndex, entries: readonly Entry[]) {
    this.#owner = owner;
    this.#ledger = ledger;
    this.#base = base;
    for (const entry of entries) this.append(entry);
  }

  get last(): Prefix {
    return this.#entries.at(-1) ?? this.#committedAt(this.#base);
  }

  /** The log prefix that ends at `index`; null after the end of the log. */
  at(index: LogIndex): Prefix | null {
    if (index <= this.#base) return this.#ledger.committedAt(index);
    return this.#entries[index - this.#base - 1] ?? null;
  }

  termAt(index: LogIndex): Term | null {
    return this.at(index)?.term ?? null;
  }

  /** The configuration in force at `index`. */
  configurationAt(index: LogIndex): Configuration {
    return this.configurationBefore(toLogIndex(index + 1)).configuration;
  }

  /** The last configuration before `index`, and its log index. A compacted configuration is given the index `#base`. */
  configurationBefore(index: LogIndex): Placed {
    for (let i = this.#configurations.length - 1; i >= 0; i--) {
      const placed = this.#configurations[i];
      if (placed !== undefined && placed.index < index) return placed;
    }
    const at = toLogIndex(Math.min(this.#base, index - 1));
    return { index: at, configuration: this.#committedAt(at).configuration };
  }

  append(entry: Entry): void {
    const previous = this.last;
    check(entry.index === previous.index + 1, 'log without holes', () => {
      return `replica ${this.#owner} puts entry ${entry.index} after ${previous.index}`;
    });
    check(entry.term >= previous.term, 'terms never go down in a log', () => {
      return `replica ${this.#owner} puts an entry of term ${entry.term} after one of ${previous.term}`;
    });
    const prefix = extend(previous, entry);
    this.#ledger.statePrefix(this.#owner, prefix);
    this.#entries.push(prefix);
    if (entry.kind === 'configuration') this.#configurations.push(entry);
  }

  /** Applies a batch in the same order as a storage. */
  follow({
    truncateFrom,
    entries,
    compactTo,
    snapshot,
  }: Pick<Persist, 'truncateFrom' | 'entries' | 'compactTo' | 'snapshot'>): void {
    if (truncateFrom !== null) {
      this.#entries.length = Math.max(0, Math.min(this.#entries.length, truncateFrom - this.#base - 1));
      this.#configurations = this.#configurations.filter((placed) => placed.index < truncateFrom);
    }
    // Rebase before appending if a snapshot from another replica leaves a gap after the old log, or ends at the
    // log's last index with a different term.
    const next = entries[0]?.index ?? compactTo ?? 0;
    const contradicts =
      snapshot?.meta.last.index === this.last.index && snapshot.meta.last.term !== this.last.term;
    if (compactTo !== null && (next > this.last.index + 1 || contradicts)) this.#rebase(compactTo);
    for (const entry of entries) if (entry.index > this.#base) this.append(entry);
    if (compactTo !== null && compactTo > this.#base) this.#rebase(compactTo);
  }

  #rebase(base: LogIndex): void {
    this.#entries.splice(0, base - this.#base);
    this.#base = base;
    this.#configurations = this.#configurations.filter((placed) => placed.index > base);
  }

  #committedAt(index: LogIndex): Prefix & { readonly configuration: Configuration } {
    const committed = this.#ledger.committedAt(index);
    check(committed !== null, 'compaction of committed entries', () => {
      return `replica ${this.#owner} compacted up to ${index}, which is not committed`;
    });
    return committed;
  }
}
