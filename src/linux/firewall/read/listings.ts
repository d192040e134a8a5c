/** Runs the tools of a `RulesReader`, and says which changes outdate each kind of listing. */
import { serial } from '../../../lib/async/serial.ts';
import type { Exec, ExecResult } from '../exec.ts';
import type { ListingCache, Version } from '../listing-cache.ts';
import type { TableFamily } from '../nft/nft-description.ts';
import type { RuleChanges } from '../ruleset-watch.ts';
import { isLarge, type TableIndex } from '../table-index.ts';

export interface ListingOptions {
  readonly exec: Exec;
  /** Null if changes go unnoticed, so that nothing can be cached. */
  readonly watch: RuleChanges | null;
  readonly index: TableIndex;
  readonly cache: ListingCache;
  /** Whether the addresses and ports of kube-proxy's Services are read, and kept current. */
  readonly hasServices: boolean;
}

/** The rules that a listing shows: all, all of iptables, or one table. */
type Subject =
  | 'host'
  | 'iptables'
  | { readonly tool: 'iptables'; readonly table: string }
  | { readonly tool: 'nft'; readonly family: TableFamily; readonly table: string };

export class Listings {
  readonly options: ListingOptions;
  readonly #enqueue = serial();

  constructor(options: ListingOptions) {
    this.options = options;
  }

  /** Runs a tool. Beside a large table they run one at a time, because each holds the names of all chains in memory. */
  readonly run: Exec = (argv, input) => {
    const { exec, index } = this.options;
    const isCrowded = [...index.tables(), ...index.legacyTables(4), ...index.legacyTables(6)].some(isLarge);
    return isCrowded ? this.#enqueue(() => exec(argv, input)) : exec(argv, input);
  };

  /** Asks iptables about itself. The response lasts until its rules change, so an upgrade is noticed then. */
  readonly askIptables = (argv: readonly string[]): Promise<ExecResult> =>
    this.cached(
      argv.join(' '),
      'iptables',
      () => this.run(argv),
      ({ code }) => code === 0,
    );

  /** The result of `read`, which runs again only after a change of its subject, or if the result was not lasting. */
  cached<T>(
    key: string,
    subject: Subject,
    read: () => Promise<T>,
    isLasting?: (value: T) => boolean,
  ): Promise<T> {
    const { cache, watch, hasServices } = this.options;
    const version = this.#versionOf(subject);
    const showsNat = typeof subject === 'string' || subject.table === 'nat';
    return watch !== null && hasServices && showsNat
      ? cache.get(`${key} with Services`, `${version}\n${watch.servicesState()}`, read, isLasting)
      : cache.get(key, version, read, isLasting);
  }

  #versionOf(subject: Subject): Version {
    const { watch } = this.options;
    if (subject === 'host') return watch?.hostState();
    if (subject === 'iptables') return watch?.iptablesState();
    if (subject.tool === 'iptables') return watch?.iptablesState(subject.table);
    return watch?.versionOf(subject.family, subject.table);
  }
}
