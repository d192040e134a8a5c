/**
 * Notices changes to the firewall rules of this host without reading the rules and without starting a process. For
 * nftables and iptables-nft the kernel counts transactions and sends events. iptables-legacy has no events, so its tables
 * are polled. Sysctls that hold for all interfaces, such as forwarding, are watched too.
 */
import { TICK_MS, untilTick } from '../../../raft/tick.ts';
import { Worker } from '../../lib/async/worker.ts';
import { EXIT, TsflannelError, userError } from '../../lib/errors.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import { type LegacyTableInfo, LegacyTables } from '../netlink/firewall/legacy-tables.ts';
import { MisprintedRules, type Misprints } from '../netlink/firewall/misprinted-rules.ts';
import {
  ManyRanges,
  NFPROTO,
  NftablesGeneration,
  type SetName,
  type TableInfo,
} from '../netlink/firewall/nftables.ts';
import {
  type NftablesEvent,
  NftablesEvents,
  type NftablesListener,
} from '../netlink/firewall/nftables-events.ts';
import { SettingEvents } from '../netlink/routing/setting-events.ts';
import { KUBE_PROXY_TABLE } from './kube-proxy.ts';
import { IPTABLES_TABLES } from './nft/nft-chains.ts';
import { CONTAINER_TABLES, isOwnTable, TABLE_FAMILIES, type TableFamily } from './nft/nft-description.ts';
import { SERVICES, subjectOf, Transaction } from './transaction.ts';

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

/**
 * The tables and groups of tables ("subjects") that change with containers. The host's own rules do not depend on them.
 */
const CONTAINER_SUBJECTS: ReadonlySet<string> = new Set([...subjectsOf(CONTAINER_TABLES), SERVICES]);

/** What a `RulesetWatch` tells its users. */
export type RuleChanges = Pick<RulesetWatch, keyof RulesetWatch>;

export class RulesetWatch {
  readonly #generation = new NftablesGeneration();
  readonly #ranges = new ManyRanges();
  readonly #rules = new MisprintedRules();
  /** The cache of `misprints()`, by table and `isOld`. Each entry is valid for one version of its table. */
  readonly #misprints = new Map<string, { readonly version: number; readonly found: Misprints }>();
  readonly #events: NftablesEvents;
  /** How many transactions have touched each subject, which is a table or a group of tables. */
  readonly #transactions = new Map<string, number>();
  /** The transaction whose end has not arrived yet. */
  #pending = new Transaction();
  /** The chains of `ignoreChains`, by the subject of their table. */
  readonly #ignored = new Map<string, readonly string[]>();
  readonly #settings: SettingEvents;
  readonly #legacy = new Map<Family, LegacyTables>();
  readonly #listeners = new Set<() => void>();
  readonly #poller: Worker;
  readonly #notifier = new Worker({ run: async () => this.#notify(), onError: rethrow });
  /** How many transactions have touched a table outside `CONTAINER_SUBJECTS`. */
  #hostTransactions = 0;
  #losses = 0;
  #legacySizes = '';
  #legacyDigests: string;
  #polls = 0;
  #failedReads = 0;
  #notifiedAtMs = Number.NEGATIVE_INFINITY;

  private constructor(bufferBytes?: number) {
    const listener: NftablesListener = {
      onEvent: (event) => this.#note(event),
      onCommit: () => this.#commit(),
      onLoss: () => {
        this.#ignored.clear();
        this.#pending = new Transaction();
        this.#losses += 1;
        this.#changed();
      },
    };
    this.#events = new NftablesEvents(listener, bufferBytes);
    this.#settings = SettingEvents.open(() => this.#changed());
    for (const family of FAMILIES) {
      const tables = LegacyTables.open(family);
      if (tables !== null) this.#legacy.set(family, tables);
    }
    this.#legacyDigests = this.#readLegacy('digest');
    this.#poller = new Worker({
      run: async () => this.#pollLegacy(),
      intervalMs: NO_LEGACY_PERIOD_MS,
      onError: rethrow,
    });
    this.#poller.wake(LEGACY_PERIOD_MS);
  }

  /** Watches the network namespace of the calling thread. `bufferBytes` is the room for unread events. Throws TsflannelError. */
  static open(bufferBytes?: number): RulesetWatch {
    try {
      return new RulesetWatch(bufferBytes);
    } catch (cause) {
      const text = `The kernel does not say when firewall rules change: ${cause instanceof Error ? cause.message : cause}.`;
      const fix = 'Use a kernel with nf_tables, and run the agent with CAP_NET_ADMIN.';
      throw new TsflannelError(userError('no-nftables', EXIT.failed, text, fix), { cause });
    }
  }

  /**
   * A fingerprint of this host's firewall rules. It ignores changes to `CONTAINER_SUBJECTS`, and those that
   * transaction.ts treats as irrelevant.
   */
  hostState(): string {
    this.#events.deliver();
    this.#legacyDigests = this.#readLegacy('digest');
    return `${this.#hostTransactions + this.#losses}\n${this.#legacyDigests}`;
  }

  /** Like `hostState`, but only for one or all of iptables' tables, in any family and in both variants. */
  iptablesState(table?: string): string {
    const subjects = subjectsOf(table === undefined ? IPTABLES_TABLES : [table]);
    this.#events.deliver();
    // For iptables-legacy's `nat`, use only sizes: hashing a table with thousands of Services would take too long.
    const natOutline = table === 'nat' ? this.#legacyNat().map(({ hookBytes }) => hookBytes) : [];
    return `${subjects.map((subject) => this.#version(subject))}\n${this.#readLegacy('digest')}\n${natOutline}`;
  }

  /** A fingerprint of the addresses and ports of kube-proxy's Services in iptables. */
  servicesState(): string {
    this.#events.deliver();
    return `${this.#version(SERVICES)} ${this.#legacyNat().map(({ bytes }) => bytes)}`;
  }

  /**
   * A table's version. It rises by one with each transaction that touches the table or its group, and by more when
   * events were lost.
   */
  versionOf(family: Family | TableFamily, name: string): number {
    this.#events.deliver();
    return this.#version(subjectOf(NFPROTO[family], name));
  }

  /** Keeps changes to these chains of iptables-nft's table `filter` out of all fingerprints, while the table has this version. */
  ignoreChains(family: Family, chains: readonly string[], version: number): void {
    if (this.versionOf(family, 'filter') === version)
      this.#ignored.set(subjectOf(NFPROTO[family], 'filter'), chains);
  }

  /** The ruleset's generation, which rises by one with each transaction of nftables and iptables-nft. */
  generation(): number {
    return this.#generation.read();
  }

  /** True if nftables has no such table, so that no tool has to be started to list it. */
  lacksTable(family: Family | TableFamily, name: string): boolean {
    return this.#generation.lacksTable(family, name);
  }

  /** True if a set is empty, so that no tool has to be started to list it. */
  isEmptySet(name: SetName): boolean {
    return this.#generation.isEmptySet(name);
  }

  tables(): readonly TableInfo[] {
    return this.#generation.tables();
  }

  /**
   * The rules of an iptables table that iptables-save prints incorrectly, cached until the table changes. `isOld`
   * means iptables 1.8.7 or earlier.
   */
  async misprints(family: Family, table: string, isOld: boolean): Promise<Misprints> {
    const key = `${subjectOf(NFPROTO[family], table)} ${isOld}`;
    const version = this.versionOf(family, table);
    const known = this.#misprints.get(key);
    if (known?.version === version) return known.found;

    const found = await this.#rules.read(family, table, isOld);
    this.#misprints.set(key, { version, found });
    return found;
  }

  /** Whether other programs have, or have had, thousands of ranges in their nftables sets, as in geo-blocking. */
  hasManyForeignRanges(): boolean {
    return this.#ranges.existIn(
      this.tables().filter(({ name }) => !isOwnTable(name) && name !== KUBE_PROXY_TABLE),
    );
  }

  legacyTables(family: Family): readonly LegacyTableInfo[] {
    return this.#legacy.get(family)?.list() ?? [];
  }

  /** True if iptables-legacy has neither a `filter` nor a `raw` table, in any address family. */
  lacksLegacyTables(): boolean {
    return this.#legacy.size > 0 && this.#readLegacy('outline').trim() === '';
  }

  /** Whether a sysctl has changed since the last call. */
  takeSettingChange(): boolean {
    return this.#settings.take();
  }

  /** Calls the listener soon after any change, also one that alters no fingerprint. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  close(): void {
    // Both tasks are synchronous, so there is no run to wait for.
    for (const worker of [this.#poller, this.#notifier]) void worker.close();
    this.#generation.close();
    this.#ranges.close();
    this.#rules.close();
    this.#events.close();
    this.#settings.close();
    for (const tables of this.#legacy.values()) tables.close();
  }

  #note(event: NftablesEvent): void {
    const { family, table, chain } = event;
    const isIgnored = table === 'filter' && this.#ignored.get(subjectOf(family, table))?.includes(chain);
    if (!isIgnored) this.#pending.add(event);
  }

  #commit(): void {
    const { subjects } = this.#pending;
    this.#pending = new Transaction();
    for (const subject of subjects) {
      this.#transactions.set(subject, (this.#transactions.get(subject) ?? 0) + 1);
      this.#ignored.delete(subject);
    }
    if ([...subjects].some((subject) => !CONTAINER_SUBJECTS.has(subject))) this.#hostTransactions += 1;
    this.#changed();
  }

  #version(subject: string): number {
    return (this.#transactions.get(subject) ?? 0) + 2 * this.#losses;
  }

  #legacyNat(): readonly LegacyTableInfo[] {
    return FAMILIES.flatMap((family) => this.legacyTables(family)).filter(({ name }) => name === 'nat');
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
      return [...this.#legacy.values()].map((tables) => tables[detail]()).join('\n');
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

function subjectsOf(tables: readonly string[]): readonly string[] {
  return tables.flatMap((table) => TABLE_FAMILIES.map((family) => subjectOf(NFPROTO[family], table)));
}

function rethrow(error: unknown): never {
  throw error;
}
