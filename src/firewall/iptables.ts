/**
 * Keeps our parts of the tables filter and raw of one address family at what is wanted: one iptables-save to look, one
 * iptables-restore, which is one transaction a table, to change. No table is ever written whole, and nothing is flushed
 * but the chains that are ours. Docker changes the same tables whenever it likes: a change that fails because of that
 * is worked out anew, once.
 */
import type { Family } from '../net/ip.ts';
import { type Exec, output } from './exec.ts';
import {
  type FilterFound,
  type FilterWanted,
  FORWARD_CHAIN,
  hasEngineRules,
  lookAround,
  NOTHING_MISSING,
  repair,
  restoreFound,
} from './filter-table.ts';
import { type ChainTable, NO_CHAINS, parseTables, rulesOf } from './iptables-save.ts';
import { RAW_CHAIN, repairRaw } from './raw-table.ts';
import type { RulesetWatch } from './ruleset-watch.ts';

const TOOLS = { 4: 'iptables', 6: 'ip6tables' } as const;
/** How long to wait for the one lock that all users of iptables-legacy share. iptables-nft has none. */
const LOCK_WAIT_SECONDS = 5;

/** The tables of one kind of iptables. */
interface KindTables {
  /** `iptables`, `ip6tables`, or one of them with `-legacy`. */
  readonly tool: string;
  readonly filter: ChainTable;
  readonly raw: ChainTable;
  /** The table nat, which we only read. */
  readonly nat: ChainTable;
}

export interface IptablesTables extends KindTables {
  /** Tables of the other kind that hold chains of ours, from before the engine made its own in this one. */
  readonly left: KindTables | null;
}

export interface IptablesWanted extends FilterWanted {
  /** The rules of our chain in the table raw. Null: no such chain. */
  readonly raw: readonly string[] | null;
}

export interface FilterMemory {
  readonly found: FilterFound;
  /** Stores what was found, before anything is changed. */
  readonly keep: (found: FilterFound) => Promise<void>;
}

export class Iptables {
  readonly #exec: Exec;
  readonly #tool: string;
  readonly #watch: RulesetWatch | null;
  /** The rules that were written last and how the tool prints them, by chain. */
  readonly #spelling = new Map<string, { readonly wanted: string; readonly printed: readonly string[] }>();

  constructor(exec: Exec, family: Family, watch: RulesetWatch | null) {
    this.#watch = watch;
    this.#exec = exec;
    this.#tool = TOOLS[family];
  }

  /**
   * The tables that Docker uses. Those may be of iptables-legacy where the usual tool is iptables-nft, as in a container on
   * a host that was told to use the former; what one kind accepts, the other still drops.
   */
  async read(): Promise<IptablesTables> {
    const usual = await this.#read(this.#tool);
    if (hasEngineRules(usual.filter) || this.#watch?.lacksLegacyTables()) return { ...usual, left: null };
    const legacy = await this.#read(`${this.#tool}-legacy`).catch(() => null); // not every host has it
    if (legacy === null || !hasEngineRules(legacy.filter)) return { ...usual, left: null };
    return { ...legacy, left: usual.filter.has(FORWARD_CHAIN) ? usual : null };
  }

  /** Reads all tables with one tool. Names no table, because iptables-legacy creates each table that it is asked for. */
  async #read(tool: string): Promise<KindTables> {
    const tables = parseTables(await output(this.#exec, [`${tool}-save`]));
    const table = (name: string): ChainTable => tables.get(name) ?? NO_CHAINS;
    return { tool, filter: table('filter'), raw: table('raw'), nat: table('nat') };
  }

  /** Brings our rules to `wanted`, and resolves to whether anything was written. */
  async apply(tables: IptablesTables, wanted: IptablesWanted, memory: FilterMemory): Promise<boolean> {
    if (tables.left === null) return this.#apply(tables, wanted, memory);
    // Starts from NOTHING_MISSING, because `memory.found` describes the other variant of iptables (legacy or nft).
    await this.#apply(tables, wanted, { ...memory, found: NOTHING_MISSING });
    return this.#remove(tables.left, memory.found, false);
  }

  async #apply(tables: IptablesTables, wanted: IptablesWanted, memory: FilterMemory): Promise<boolean> {
    const spelled = {
      ...wanted,
      rules: this.#spelled(FORWARD_CHAIN, wanted.rules),
      raw: this.#spelled(RAW_CHAIN, wanted.raw),
    };
    const found = lookAround(tables.filter, wanted, memory.found);
    const lines = this.#lines(tables, spelled, found);
    if (lines === '' && found.forwardPolicyAccept === memory.found.forwardPolicyAccept) return false;
    await memory.keep(found);
    if (lines === '') return false;
    try {
      await this.#restore(tables.tool, lines);
    } catch {
      // The table has probably changed since it was read. If that was not the reason, the second try fails like the first.
      const newer = await this.read();
      const foundNow = lookAround(newer.filter, wanted, memory.found);
      await memory.keep(foundNow);
      await this.#restore(newer.tool, this.#lines(newer, wanted, foundNow));
    }
    const { filter, raw } = await this.read();
    this.#learn(FORWARD_CHAIN, wanted.rules, filter);
    this.#learn(RAW_CHAIN, wanted.raw, raw);
    return true;
  }

  /**
   * Removes our rules. `forwards`: forwarding stays on, and with it the policy. Resolves to whether there was anything to
   * change.
   */
  async remove(tables: IptablesTables, found: FilterFound, forwards: boolean): Promise<boolean> {
    const removed = await this.#remove(tables, found, forwards);
    return (tables.left !== null && (await this.#remove(tables.left, found, forwards))) || removed;
  }

  async #remove({ tool, filter, raw }: KindTables, found: FilterFound, forwards: boolean): Promise<boolean> {
    const lines =
      transaction('filter', restoreFound(filter, found, forwards)) + transaction('raw', repairRaw(raw, null));
    await this.#restore(tool, lines);
    return lines !== '';
  }

  #lines(tables: KindTables, wanted: IptablesWanted, found: FilterFound): string {
    // The accepts in raw come first: what they let through still meets the table filter.
    return (
      transaction('raw', repairRaw(tables.raw, wanted.raw)) +
      transaction('filter', repair(tables.filter, wanted, found))
    );
  }

  #spelled(chain: string, rules: readonly string[] | null): readonly string[] | null {
    const spelling = this.#spelling.get(chain);
    return rules !== null && rules.join('\n') === spelling?.wanted ? spelling.printed : rules;
  }

  /** Remembers how the tool prints our rules. Where one is missing somebody has removed it, and there is nothing to learn. */
  #learn(chain: string, rules: readonly string[] | null, table: ChainTable): void {
    if (rules === null) return;
    const printed = rulesOf(table, chain);
    if (printed.length === rules.length) this.#spelling.set(chain, { wanted: rules.join('\n'), printed });
    else this.#spelling.delete(chain);
  }

  async #restore(tool: string, input: string): Promise<void> {
    if (input === '') return;
    await output(this.#exec, [`${tool}-restore`, '--noflush', `--wait=${LOCK_WAIT_SECONDS}`], input);
  }
}

function transaction(table: string, lines: readonly string[]): string {
  return lines.length === 0 ? '' : `*${table}\n${lines.join('\n')}\nCOMMIT\n`;
}
