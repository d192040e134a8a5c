/**
 * Says whether anybody has changed a rule of this host, without reading the rules and without a process: nftables (and
 * iptables-nft) by the kernel's generation and its events, iptables-legacy, which has no events, by the sizes of its
 * tables five times a second and a digest once. A state is a text that is the same as long as nothing has changed.
 * Settings that hold for all interfaces, such as forwarding, are watched beside the rules.
 */
import { EXIT, refuse, TsflannelError } from '../errors.ts';
import type { Family } from '../net/ip.ts';
import { LegacyTables } from '../netlink/legacy-tables.ts';
import { NftablesGeneration } from '../netlink/nftables-generation.ts';
import { SettingEvents } from '../netlink/setting-events.ts';

/** How often the sizes of iptables-legacy's tables are read. A flush, and each rule that comes or goes, changes them. */
const LEGACY_PERIOD_MS = 200;
/** Each time this many looks have been made, whole tables are read: a new policy does not change their size. */
const LOOKS_PER_DIGEST = 5;
/** Wait after a change for those that belong to it: Docker makes a container's rules in a dozen transactions. */
const SETTLE_MS = 25;
/** Least time between two calls of the listeners, however often somebody changes rules. */
const PAUSE_MS = 500;

export class RulesetWatch {
  readonly #generation: NftablesGeneration;
  readonly #settings: SettingEvents;
  readonly #legacy: readonly LegacyTables[];
  readonly #listeners = new Set<() => void>();
  readonly #period: NodeJS.Timeout;
  #legacyOutline = '';
  #legacyState: string;
  #looks = 0;
  #unreadable = 0;
  #lastCall = Number.NEGATIVE_INFINITY;
  #timer: NodeJS.Timeout | null = null;

  private constructor() {
    this.#generation = NftablesGeneration.open(() => this.#changed());
    this.#settings = SettingEvents.open(() => this.#changed());
    this.#legacy = ([4, 6] as const).flatMap((family) => LegacyTables.open(family) ?? []);
    this.#legacyState = this.#readDigests();
    this.#period = setInterval(() => this.#lookAtLegacy(), LEGACY_PERIOD_MS);
  }

  /** Watches the network namespace of the calling thread. Throws TsflannelError. */
  static open(): RulesetWatch {
    try {
      return new RulesetWatch();
    } catch (cause) {
      const text = `The kernel does not say when firewall rules change: ${cause instanceof Error ? cause.message : cause}.`;
      const fix = 'Use a kernel with nf_tables, and run the agent with CAP_NET_ADMIN.';
      throw new TsflannelError(refuse('no-nftables', EXIT.failed, text, fix), { cause });
    }
  }

  /** A text that stays the same for as long as no rule changes. */
  state(): string {
    this.#legacyState = this.#readDigests();
    return `${this.#generation.read()}\n${this.#legacyState}`;
  }

  /** The ruleset's generation, which rises by one with each transaction of nftables and iptables-nft. */
  generation(): number {
    return this.#generation.read();
  }

  /** True if nftables has no such table, so that no tool has to be started to list it. */
  lacksTable(family: Family, name: string): boolean {
    return this.#generation.lacksTable(family, name);
  }

  /** True if iptables-legacy has neither a table filter nor a table raw, in any family. */
  lacksLegacyTables(): boolean {
    return this.#legacy.length > 0 && this.#readLegacy((tables) => tables.outline()).trim() === '';
  }

  /** Whether a setting has changed since the last call. */
  takeSettingChange(): boolean {
    return this.#settings.take();
  }

  /** Calls the listener soon after a change, whoever made it. Returns a function that ends this. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  close(): void {
    clearInterval(this.#period);
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#generation.close();
    this.#settings.close();
    for (const tables of this.#legacy) tables.close();
  }

  #lookAtLegacy(): void {
    const outline = this.#readLegacy((tables) => tables.outline());
    this.#looks += 1;
    if (outline === this.#legacyOutline && this.#looks % LOOKS_PER_DIGEST !== 0) return;
    this.#legacyOutline = outline;
    const before = this.#legacyState;
    this.#legacyState = this.#readDigests();
    if (this.#legacyState !== before) this.#changed();
  }

  #readDigests(): string {
    return this.#readLegacy((tables) => tables.digest());
  }

  /** Reads the legacy tables. The kernel refuses one that grows during the read; a unique text then marks the change. */
  #readLegacy(read: (tables: LegacyTables) => string): string {
    try {
      return this.#legacy.map(read).join('\n');
    } catch {
      return `changing ${++this.#unreadable}`;
    }
  }

  #changed(): void {
    if (this.#timer !== null) return;
    const since = performance.now() - this.#lastCall;
    this.#timer = setTimeout(
      () => {
        this.#timer = null;
        this.#lastCall = performance.now();
        for (const listener of [...this.#listeners]) listener();
      },
      Math.max(SETTLE_MS, PAUSE_MS - since),
    );
  }
}

/** The state that follows `state` after this many transactions of nftables, if nothing else happens. */
export function stateAfter(state: string, transactions: number): string {
  return state.replace(/^\d+/, (generation) => `${Number(generation) + transactions}`);
}
