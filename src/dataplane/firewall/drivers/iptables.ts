/**
 * Maintains our chains in the iptables tables filter and raw of one address family: reads with one
 * iptables-save, and changes with one iptables-restore. Never rewrites a whole table, and flushes only our
 * own chains. Docker changes the same tables at any time, so a change that fails is recomputed and retried
 * once, for each table by itself.
 */
import { EXIT, TsflannelError, userError } from '../../../lib/errors.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, output, runNft } from '../../../linux/firewall/exec.ts';
import {
  type ChainTable,
  IPTABLES,
  NO_CHAINS,
  rulesOf,
  type SavedTables,
  transaction,
} from '../../../linux/firewall/iptables/iptables-text.ts';
import { runRestore } from '../../../linux/firewall/iptables/iptables-tool.ts';
import { hasDockerRules, usedVariant } from '../../../linux/firewall/iptables/iptables-variant.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import { combine, type Outcome, updatedIf } from '../../../linux/firewall/outcome.ts';
import type { RulesReader } from '../../../linux/firewall/read/rules-reader.ts';
import type { IptablesWanted } from '../family-plan.ts';
import { hostBlocklists } from '../inspection/blocklists.ts';
import type { IptablesTables, VariantTables } from '../rules/foreign/kernel-rules.ts';
import {
  type FilterFound,
  FORWARD_CHAIN,
  NOTHING_MISSING,
  type Restriction,
  repair,
  restoreFound,
  updateFound,
} from '../rules/iptables/iptables-filter.ts';
import { isRawIntact, isRawShared, RAW_CHAIN, repairRaw } from '../rules/iptables/iptables-raw.ts';
import { POD_CHAIN } from '../rules/iptables/pod-chain.ts';
import { FROM_LAN_CHAIN, ROUTING_CHAIN } from '../rules/iptables/routing-filter.ts';

/** The record of what iptables' table `filter` was like before we changed it. */
export interface FilterMemory {
  readonly found: FilterFound;
  /** Stores a newer record. It is called before the table is changed. */
  readonly store: (found: FilterFound) => Promise<void>;
}

/** The tables in the order of writing. `raw` can safely be first: packets that it accepts must still pass `filter`. */
const TABLES = ['raw', 'filter'] as const;
type TableName = (typeof TABLES)[number];

export interface IptablesApplied {
  readonly outcome: Outcome;
  /** The tables that are unchanged because iptables has refused them. */
  readonly errors: ReadonlyMap<TableName, TsflannelError>;
}

/** The input that iptables-restore was given, and the tables that it has refused. */
interface Written extends Pick<IptablesApplied, 'errors'> {
  readonly script: string;
}

export class Iptables {
  readonly #exec: Exec;
  readonly #family: Family;
  readonly #tool: string;
  readonly #reader: RulesReader;
  /** For each chain, the rules that we last wrote, and iptables-save's own spelling of them. */
  readonly #spelling = new Map<string, { readonly wanted: string; readonly printed: readonly string[] }>();
  /** For each table, the rules that were last in place. A difference from them is damage, not an update. */
  readonly #inPlace = new Map<TableName, IptablesWanted>();
  /** True if this process has created the table `raw`, and no other program has used it since. */
  #ownsRaw = false;

  constructor(exec: Exec, reader: RulesReader, family: Family) {
    this.#reader = reader;
    this.#exec = exec;
    this.#family = family;
    this.#tool = IPTABLES[family];
  }

  async read(): Promise<IptablesTables> {
    const tables = await this.#readUsedVariant();
    this.#ownsRaw &&= !isRawShared(tables.raw) && !tables.unreadable?.includes('raw');
    return this.#ownsRaw ? { ...tables, ownsRaw: true } : tables;
  }

  /**
   * Reads the tables of the variant that Docker or the kubelet uses, because an accept in one variant does
   * not override a drop in the other. They may use iptables-legacy while our `iptables` is iptables-nft, as
   * it is in our container image.
   */
  async #readUsedVariant(): Promise<IptablesTables> {
    const usual = await this.#readUsual();
    if (hasDockerRules(usual.filter) || this.#reader.watch?.lacksLegacyTables())
      return { ...usual, stale: null };

    const legacy = variantTables(`${this.#tool}-legacy`, await this.#reader.variant(this.#family, '-legacy'));
    if (usedVariant([usual, legacy], ({ filter }) => filter) !== legacy) return { ...usual, stale: null };

    return {
      ...legacy,
      stale: [FORWARD_CHAIN, ROUTING_CHAIN].some((chain) => usual.filter.has(chain)) ? usual : null,
    };
  }

  /**
   * Reads the host's default variant of iptables, and tells the watch to ignore the blocklist chains in it, which
   * change with each ban.
   */
  async #readUsual(): Promise<VariantTables> {
    const { watch } = this.#reader;
    const version = watch?.lacksLegacyTables() ? watch.versionOf(this.#family, 'filter') : null;
    const { lacks, nativeTables, ...saved } = await this.#reader.iptables(this.#family);
    const tables = { ...variantTables(this.#tool, saved), nativeTables, ...(lacks && { lacks }) };
    if (version !== null) watch?.ignoreChains(this.#family, hostBlocklists(tables.filter), version);
    return tables;
  }

  /** Brings our rules to `wanted`. Throws TsflannelError if the rules cannot be read. */
  async apply(
    tables: IptablesTables,
    wanted: IptablesWanted,
    memory: FilterMemory,
  ): Promise<IptablesApplied> {
    if (tables.stale === null) return this.#apply(tables, wanted, memory);

    // Our rules move from the stale variant, which `memory.found` describes, to the one that Docker uses.
    const applied = await this.#apply(tables, wanted, { ...memory, found: NOTHING_MISSING });
    if (applied.errors.has('filter')) return applied;
    return { ...applied, outcome: await this.#remove(tables.stale, memory.found, null) };
  }

  async #apply(
    tables: IptablesTables,
    wanted: IptablesWanted,
    memory: FilterMemory,
  ): Promise<IptablesApplied> {
    this.#ownsRaw ||= wanted.raw !== null && tables.raw.size === 0;
    const found = updateFound(tables.filter, wanted, memory.found);
    const changes = transactions(tables, this.#asPrinted(wanted), found);

    // Do not write a table that iptables cannot list: it seems empty, so each pass would add our jumps to it again.
    const errors = new Map<TableName, TsflannelError>();
    for (const name of TABLES)
      if (tables.unreadable?.includes(name) && changes.delete(name))
        errors.set(name, incompatible(tables.tool, name));
    const names = [...changes.keys()];
    const damaged = names.filter((name) => !this.#isIntact(name, tables));

    const isPolicyUndone = found.forwardPolicyAccept !== memory.found.forwardPolicyAccept;
    if (names.length > 0 || isPolicyUndone) await memory.store(found);

    if (names.length > 0) {
      const written = await this.#write(tables.tool, changes, wanted, memory);
      for (const [name, error] of written.errors) errors.set(name, error);

      const after = await this.read();
      this.#learnSpellings(wanted, written, after);

      // This write has reset the FORWARD policy, which tsflannel had set to DROP, to ACCEPT. Record that, because any
      // later DROP is another program's.
      if (found.forwardPolicyAccept && !errors.has('filter'))
        await memory.store({ ...found, forwardPolicyAccept: false });
      if (wanted.raw === null && changes.has('raw') && after.ownsRaw) await this.#deleteRaw(after.tool);
    }

    const accepted = TABLES.filter((name) => !errors.has(name));
    for (const name of accepted) this.#inPlace.set(name, wanted);
    const outcomes = accepted.map((name) =>
      damaged.includes(name) ? 'repaired' : updatedIf(changes.has(name)),
    );
    return { outcome: combine(...outcomes), errors };
  }

  /** Whether the table still has the rules that were in place. True if none were. */
  #isIntact(name: TableName, { raw, filter }: VariantTables): boolean {
    const inPlace = this.#inPlace.get(name);
    if (inPlace === undefined) return true;

    const printed = this.#asPrinted(inPlace);
    if (name === 'filter') return repair(filter, printed).length === 0;
    return printed.raw === null || isRawIntact(raw, printed.raw);
  }

  async #write(
    tool: string,
    changes: ReadonlyMap<TableName, string>,
    wanted: IptablesWanted,
    memory: FilterMemory,
  ): Promise<Written> {
    const script = [...changes.values()].join('');
    try {
      await runRestore(this.#exec, tool, script);
      return { script, errors: new Map() };
    } catch {
      // Retry, because a table has probably changed since it was read. Any other error recurs in the second try.
      return await this.#writeEach([...changes.keys()], wanted, memory);
    }
  }

  /** Reads the tables again, and writes each by itself. */
  async #writeEach(
    names: readonly TableName[],
    wanted: IptablesWanted,
    memory: FilterMemory,
  ): Promise<Written> {
    const tables = await this.read();
    const found = updateFound(tables.filter, wanted, memory.found);
    await memory.store(found);

    const changes = transactions(tables, wanted, found);
    const errors = new Map<TableName, TsflannelError>();
    for (const name of names)
      await runRestore(this.#exec, tables.tool, changes.get(name) ?? '').catch((error: unknown) => {
        if (!(error instanceof TsflannelError)) throw error;
        errors.set(name, error);
      });
    return { script: names.map((name) => changes.get(name) ?? '').join(''), errors };
  }

  #asPrinted(wanted: IptablesWanted): IptablesWanted {
    const { rules, pods = null, raw, routing } = wanted;
    return {
      ...wanted,
      rules: rules && this.#spelled(FORWARD_CHAIN, rules),
      pods: pods && { ...pods, rules: this.#spelled(POD_CHAIN, pods.rules) },
      raw: raw && { ...raw, rules: this.#spelled(RAW_CHAIN, raw.rules) },
      routing: routing && {
        routing: this.#spelled(ROUTING_CHAIN, routing.routing),
        fromLan: this.#spelled(FROM_LAN_CHAIN, routing.fromLan),
      },
    };
  }

  #learnSpellings(wanted: IptablesWanted, { script, errors }: Written, after: VariantTables): void {
    // Learn how iptables prints rules only from chains that were rewritten whole. In a chain that was only
    // edited, a difference could be another program's change.
    const learn = (name: TableName, chain: string, rules: readonly string[] | null = null): void => {
      if (!errors.has(name) && script.includes(`\n:${chain} `)) this.#learn(chain, rules, after[name]);
    };

    learn('raw', RAW_CHAIN, wanted.raw?.rules);
    learn('filter', FORWARD_CHAIN, wanted.rules);
    learn('filter', POD_CHAIN, wanted.pods?.rules);
    learn('filter', ROUTING_CHAIN, wanted.routing?.routing);
    learn('filter', FROM_LAN_CHAIN, wanted.routing?.fromLan);
  }

  /**
   * Deletes the table `raw` if it is empty, because its hook would still cost every packet. iptables-legacy
   * and iptables before 1.8.8 cannot do that. The table then stays, which does no other harm.
   */
  async #deleteRaw(tool: string): Promise<void> {
    const table = `${FAMILY_WORDS[this.#family].ip} raw`;
    try {
      // The kernel refuses this if Docker has added a rule meanwhile.
      await runRestore(this.#exec, tool, transaction('raw', ['-X PREROUTING']));

      // Check with nft that the table is empty, because iptables does not list native chains and sets.
      const listing = await output(this.#exec, ['nft', '--terse', 'list', 'table', ...table.split(' ')]);
      if (listing.trim() !== `table ${table} {\n}`) return;

      // Likewise, "create" fails the transaction if Docker has brought a chain back.
      const checks = ['PREROUTING', 'OUTPUT'].map((chain) => `create chain ${table} ${chain}\n`);
      await runNft(this.#exec, `${checks.join('')}delete table ${table}\n`);
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
    }
  }

  /** Removes our rules except for `restriction`. */
  async remove(tables: IptablesTables, found: FilterFound, restriction: Restriction): Promise<Outcome> {
    this.#inPlace.clear();
    const removed = await this.#remove(tables, tables.stale === null ? found : NOTHING_MISSING, restriction);
    return tables.stale === null ? removed : combine(removed, await this.#remove(tables.stale, found, null));
  }

  async #remove(
    { tool, filter, raw }: VariantTables,
    found: FilterFound,
    restriction: Restriction,
  ): Promise<Outcome> {
    // One script per table: if a native nftables rule makes a deletion fail, `runRestore` can retry it only
    // in such a script.
    const scripts = [
      transaction('filter', restoreFound(filter, found, restriction)),
      transaction('raw', repairRaw(raw, null)),
    ];
    for (const script of scripts) await runRestore(this.#exec, tool, script);
    return updatedIf(scripts.some((script) => script !== ''));
  }

  /** The rules as this iptables prints them, if that is known from an earlier write. */
  #spelled(chain: string, rules: readonly string[]): readonly string[] {
    const spelling = this.#spelling.get(chain);
    return rules.join('\n') === spelling?.wanted ? spelling.printed : rules;
  }

  /** Remembers the spelling of the rules just written, unless another program has removed some already. */
  #learn(chain: string, rules: readonly string[] | null, table: ChainTable): void {
    if (rules === null) return;
    const printed = rulesOf(table, chain);
    if (printed.length === rules.length) this.#spelling.set(chain, { wanted: rules.join('\n'), printed });
    else this.#spelling.delete(chain);
  }
}

function variantTables(tool: string, { tables, unreadable, withNativeHooks }: SavedTables): VariantTables {
  const table = (name: string): ChainTable => tables.get(name) ?? NO_CHAINS;
  return { tool, filter: table('filter'), raw: table('raw'), nat: table('nat'), unreadable, withNativeHooks };
}

/** The input for iptables-restore, for each table that has to change. */
function transactions(
  tables: VariantTables,
  wanted: IptablesWanted,
  found: FilterFound,
): Map<TableName, string> {
  const lines = { raw: repairRaw(tables.raw, wanted.raw), filter: repair(tables.filter, wanted, found) };
  const changed = TABLES.filter((name) => lines[name].length > 0);
  return new Map(changed.map((name) => [name, transaction(name, lines[name])]));
}

export function incompatible(tool: string, table: string): TsflannelError {
  const name = `${tool.startsWith('ip6') ? 'ip6' : 'ip'} ${table}`;
  return new TsflannelError(
    userError(
      'iptables-table-incompatible',
      EXIT.failed,
      `${tool} cannot read its table ${table}, because it contains native nftables rules.`,
      `Find them with "nft list table ${name}", and move them to a different table.`,
    ),
  );
}
