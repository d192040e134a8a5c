/**
 * Notices changes to the firewall rules of this host, and to sysctls such as forwarding, without reading the rules and
 * without starting a process.
 *
 * A caller keeps a *fingerprint* of the rules that it depends on, and works again when that differs:
 *
 *     generation      every transaction of nftables and iptables-nft, counted by the kernel itself
 *     hostState       all rules but those that change with containers and Services
 *     iptablesState   iptables' tables, or one of them, in both variants
 *     servicesState   the addresses and ports of kube-proxy's Services in iptables
 *     versionOf       one table of nftables
 *
 * All but `generation` ignore the changes on which no decision depends (transaction.ts).
 */
import { rethrow, Worker } from '../../lib/async/worker.ts';
import { EXIT, TsflannelError, userError } from '../../lib/errors.ts';
import type { Family } from '../../lib/net/ip.ts';
import type { LegacyTableInfo } from '../netlink/firewall/legacy-tables.ts';
import { MisprintedRules, type Misprints } from '../netlink/firewall/misprinted-rules.ts';
import {
  ManyRanges,
  NFPROTO,
  NftablesGeneration,
  type SetName,
  type TableInfo,
} from '../netlink/firewall/nftables.ts';
import { NftablesEvents, type NftablesListener } from '../netlink/firewall/nftables-events.ts';
import { SettingEvents } from '../netlink/routing/setting-events.ts';
import { KUBE_PROXY_TABLE } from './kube-proxy.ts';
import { LegacyWatch } from './legacy-watch.ts';
import { IPTABLES_TABLES } from './nft/nft-chains.ts';
import { isOwnTable, type TableFamily } from './nft/nft-description.ts';
import { SERVICES, subjectOf } from './transaction.ts';
import { HOST, subjectsOf, TransactionCounts } from './transaction-counts.ts';

/** The wait after a change for further ones: a script flushes one table after the other. */
const SETTLE_MS = 10;
/** The least time between two calls of the listeners. Docker makes the rules of one container in a dozen transactions. */
const PAUSE_MS = 500;

/** What a `RulesetWatch` tells its users. */
export type RuleChanges = Pick<RulesetWatch, keyof RulesetWatch>;

export class RulesetWatch {
  readonly #generation = new NftablesGeneration();
  readonly #ranges = new ManyRanges();
  readonly #rules = new MisprintedRules();
  readonly #counts = new TransactionCounts();
  readonly #events: NftablesEvents;
  readonly #settings: SettingEvents;
  readonly #legacy: LegacyWatch;
  readonly #listeners = new Set<() => void>();
  readonly #notifier = new Worker({ run: async () => this.#notify(), onError: rethrow });
  #notifiedAtMs = Number.NEGATIVE_INFINITY;

  private constructor(bufferBytes?: number) {
    const listener: NftablesListener = {
      onEvent: (event) => this.#counts.add(event),
      onCommit: () => {
        this.#counts.commit();
        this.#changed();
      },
      onLoss: () => {
        this.#counts.noteLoss();
        this.#changed();
      },
    };
    this.#events = new NftablesEvents(listener, bufferBytes);
    this.#settings = SettingEvents.open(() => this.#changed());
    this.#legacy = new LegacyWatch(() => this.#changed());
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

  generation(): number {
    return this.#generation.read();
  }

  hostState(): string {
    return `${this.#count([HOST])}\n${this.#legacy.digest()}`;
  }

  iptablesState(table?: string): string {
    const count = this.#count(subjectsOf(table === undefined ? IPTABLES_TABLES : [table]));
    const natHooks = table === 'nat' ? this.#legacy.natTables().map(({ hookBytes }) => hookBytes) : [];
    return `${count}\n${this.#legacy.digest()}\n${natHooks}`;
  }

  servicesState(): string {
    return `${this.#count([SERVICES])} ${this.#legacy.natTables().map(({ bytes }) => bytes)}`;
  }

  /** Rises by one with each transaction that touches the table's subject, and by more when events were lost. */
  versionOf(family: Family | TableFamily, name: string): number {
    return this.#count([subjectOf(NFPROTO[family], name)]);
  }

  /** Keeps changes to these chains of iptables-nft's table `filter` out of all fingerprints, while the table has this version. */
  ignoreChains(family: Family, chains: readonly string[], version: number): void {
    if (this.versionOf(family, 'filter') === version) this.#counts.ignore(NFPROTO[family], chains);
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

  /** The rules of a table that iptables-save misprints. `isOld` means iptables 1.8.7 or earlier. */
  misprints(family: Family, table: string, isOld: boolean): Promise<Misprints> {
    return this.#rules.read(family, table, isOld);
  }

  /** Whether other programs have, or have had, thousands of ranges in their nftables sets, as in geo-blocking. */
  hasManyForeignRanges(): boolean {
    return this.#ranges.existIn(
      this.tables().filter(({ name }) => !isOwnTable(name) && name !== KUBE_PROXY_TABLE),
    );
  }

  legacyTables(family: Family): readonly LegacyTableInfo[] {
    return this.#legacy.tables(family);
  }

  /** True if iptables-legacy has neither a `filter` nor a `raw` table, in any address family. */
  lacksLegacyTables(): boolean {
    return this.#legacy.isUnused();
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
    // The task is synchronous, so there is no run to wait for.
    void this.#notifier.close();
    this.#generation.close();
    this.#ranges.close();
    this.#rules.close();
    this.#events.close();
    this.#settings.close();
    this.#legacy.close();
  }

  /** The transactions of these subjects, including those whose events are still unread. */
  #count(subjects: readonly string[]): number {
    this.#events.deliver();
    return subjects.reduce((sum, subject) => sum + this.#counts.of(subject), 0);
  }

  #changed(): void {
    this.#notifier.wake(Math.max(SETTLE_MS, this.#notifiedAtMs + PAUSE_MS - performance.now()));
  }

  #notify(): void {
    this.#notifiedAtMs = performance.now();
    for (const listener of [...this.#listeners]) listener();
  }
}
