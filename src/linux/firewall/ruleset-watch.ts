/**
 * Notices changes to the firewall rules of this host without reading the rules and without starting a process. For
 * nftables and iptables-nft the kernel counts transactions and sends events. iptables-legacy has no events, so its tables
 * are polled. Sysctls that hold for all interfaces, such as forwarding, are watched too.
 */
import { TICK_MS, untilTick } from '../../../raft/tick.ts';
import { EXIT, TsflannelError, userError } from '../../lib/errors.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import { Worker } from '../../lib/worker.ts';
import { LegacyTables } from '../netlink/legacy-tables.ts';
import { NftablesGeneration, type TableId } from '../netlink/nftables.ts';
import { NftablesEvents, tableKey } from '../netlink/nftables-events.ts';
import { SettingEvents } from '../netlink/setting-events.ts';
import { IPTABLES_TABLES } from './nft-chains.ts';
import {
  CONTAINER_TABLES,
  TABLE_FAMILIES,
  TABLE_NAMES,
  type TableFamily,
  type TableName,
} from './nft-description.ts';

/** How often the sizes of iptables-legacy's tables are read. A flush, and each rule that comes or goes, changes them. */
const LEGACY_PERIOD_MS = TICK_MS / 2;
/** How often a host without any table of iptables-legacy, as most hosts are, is checked for a first one. */
const NO_LEGACY_PERIOD_MS = 1_000;
/** Every eighth poll reads iptables-legacy's tables whole, because a changed chain policy leaves their size the same. */
const POLLS_PER_DIGEST = 8;
/** The wait after a change for further ones: a script flushes one table after the other. */
const SETTLE_MS = 10;
/** The least time between two calls of the listeners. Docker makes the rules of one container in a dozen transactions. */
const PAUSE_MS = 500;

const CONTAINER_KEYS = keysOf(CONTAINER_TABLES);
const IPTABLES_KEYS = keysOf(IPTABLES_TABLES);

/** What a `RulesetWatch` tells its users. */
export type RuleChanges = Pick<RulesetWatch, keyof RulesetWatch>;

export class RulesetWatch {
  readonly #generation = new NftablesGeneration();
  readonly #events: NftablesEvents;
  /** How many transactions have touched each table. */
  readonly #transactions = new Map<string, number>();
  readonly #settings: SettingEvents;
  readonly #legacy: readonly LegacyTables[];
  readonly #listeners = new Set<() => void>();
  readonly #poller: Worker;
  readonly #notifier = new Worker({ run: async () => this.#notify(), onError: rethrow });
  /** How many transactions have touched a table that does not follow containers. */
  #hostTransactions = 0;
  #losses = 0;
  #legacySizes = '';
  #legacyDigests: string;
  #polls = 0;
  #failedReads = 0;
  #notifiedAtMs = Number.NEGATIVE_INFINITY;

  private constructor() {
    this.#events = new NftablesEvents({
      names: [...TABLE_NAMES, ...IPTABLES_TABLES],
      onTransaction: (tables) => this.#count(tables),
      onLoss: () => {
        this.#losses += 1;
        this.#changed();
      },
    });
    this.#settings = SettingEvents.open(() => this.#changed());
    this.#legacy = FAMILIES.flatMap((family) => LegacyTables.open(family) ?? []);
    this.#legacyDigests = this.#readLegacy('digest');
    this.#poller = new Worker({
      run: async () => this.#pollLegacy(),
      intervalMs: NO_LEGACY_PERIOD_MS,
      onError: rethrow,
    });
    this.#poller.wake(LEGACY_PERIOD_MS);
  }

  /** Watches the network namespace of the calling thread. Throws TsflannelError. */
  static open(): RulesetWatch {
    try {
      return new RulesetWatch();
    } catch (cause) {
      const text = `The kernel does not say when firewall rules change: ${cause instanceof Error ? cause.message : cause}.`;
      const fix = 'Use a kernel with nf_tables, and run the agent with CAP_NET_ADMIN.';
      throw new TsflannelError(userError('no-nftables', EXIT.failed, text, fix), { cause });
    }
  }

  /** A fingerprint of all firewall rules of this host, which stays the same for as long as no rule changes. */
  state(): string {
    this.#legacyDigests = this.#readLegacy('digest');
    return `${this.#generation.read()}\n${this.#legacyDigests}`;
  }

  /** Like `state`, but it stays the same when only the tables that follow containers change. */
  hostState(): string {
    this.#events.deliver();
    this.#legacyDigests = this.#readLegacy('digest');
    return `${this.#hostTransactions + this.#losses}\n${this.#legacyDigests}`;
  }

  /** Like `state`, but only for iptables-legacy and the tables, in any family, that have a name of iptables'. */
  iptablesState(): string {
    this.#events.deliver();
    const counts = [...IPTABLES_KEYS].map((key) => this.#transactions.get(key) ?? 0);
    return `${this.#losses} ${counts}\n${this.#readLegacy('digest')}`;
  }

  /** Rises by one with each transaction that touches this table, and by more when events were lost. */
  versionOf(family: TableFamily, name: TableName): number {
    this.#events.deliver();
    return (this.#transactions.get(tableKey(family, name)) ?? 0) + 2 * this.#losses;
  }

  /** The ruleset's generation, which rises by one with each transaction of nftables and iptables-nft. */
  generation(): number {
    return this.#generation.read();
  }

  /** True if nftables has no such table, so that no tool has to be started to list it. */
  lacksTable(family: Family | TableFamily, name: string): boolean {
    return this.#generation.lacksTable(family, name);
  }

  tables(): readonly TableId[] {
    return this.#generation.tables();
  }

  /** True if iptables-legacy has neither a `filter` nor a `raw` table, in any address family. */
  lacksLegacyTables(): boolean {
    return this.#legacy.length > 0 && this.#readLegacy('outline').trim() === '';
  }

  /** Whether a sysctl has changed since the last call. */
  takeSettingChange(): boolean {
    return this.#settings.take();
  }

  /** Calls the listener soon after a change, whoever made it. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  close(): void {
    // Both tasks are synchronous, so there is no run to wait for.
    for (const worker of [this.#poller, this.#notifier]) void worker.close();
    this.#generation.close();
    this.#events.close();
    this.#settings.close();
    for (const tables of this.#legacy) tables.close();
  }

  #count(tables: ReadonlySet<string>): void {
    for (const key of tables) this.#transactions.set(key, (this.#transactions.get(key) ?? 0) + 1);
    if ([...tables].some((key) => !CONTAINER_KEYS.has(key))) this.#hostTransactions += 1;
    this.#changed();
  }

  #pollLegacy(): void {
    const sizes = this.#readLegacy('outline');
    if (sizes.trim() !== '') this.#poller.wake(untilTick(LEGACY_PERIOD_MS, LEGACY_PERIOD_MS));
    this.#polls += 1;
    if (sizes === this.#legacySizes && this.#polls % POLLS_PER_DIGEST !== 0) return;
    this.#legacySizes = sizes;
    const before = this.#legacyDigests;
    this.#legacyDigests = this.#readLegacy('digest');
    if (this.#legacyDigests !== before) this.#changed();
  }

  /**
   * Reads the sizes or digests of iptables-legacy's tables. The read fails if a table grows meanwhile; a unique text is
   * then returned, so that callers see a change.
   */
  #readLegacy(detail: 'outline' | 'digest'): string {
    try {
      return this.#legacy.map((tables) => tables[detail]()).join('\n');
    } catch {
      return `changing ${++this.#failedReads}`;
    }
  }

  #changed(): void {
    this.#notifier.wake(Math.max(SETTLE_MS, this.#notifiedAtMs + PAUSE_MS - performance.now()));
  }

  #notify(): void {
    this.#notifiedAtMs = performance.now();
    for (const listener of [...this.#listeners]) listener();
  }
}

function keysOf(names: readonly string[]): ReadonlySet<string> {
  return new Set(names.flatMap((name) => TABLE_FAMILIES.map((family) => tableKey(family, name))));
}

function rethrow(error: unknown): never {
  throw error;
}

/** Predicts what `RulesetWatch.state()` returns after this many nftables transactions, if nothing else changes. */
export function stateAfter(state: string, transactions: number): string {
  return state.replace(/^\d+/, (generation) => `${Number(generation) + transactions}`);
}
