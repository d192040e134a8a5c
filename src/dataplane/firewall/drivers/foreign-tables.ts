/**
 * Reads the firewall rules of other programs cheaply enough to do so often. Listing the whole ruleset takes
 * four tools, and includes tsflannel's tables, which grow with the cluster. So iptables' tables and the other
 * foreign tables are read separately, each with as few tools as possible. Most hosts need only one
 * iptables-save, whose output `cachingExec` still has from the last firewall update.
 */
import type { Family } from '../../../lib/net/ip.ts';
import type { Exec } from '../../../linux/firewall/exec.ts';
import { saveIptables } from '../../../linux/firewall/iptables/iptables-save.ts';
import { nftTablesOf } from '../../../linux/firewall/iptables/selective-iptables.ts';
import { isIptablesTable, type NftChain, parseNftListing } from '../../../linux/firewall/nft/nft-chains.ts';
import { isOwnTable, TABLE_FAMILIES } from '../../../linux/firewall/nft/nft-description.ts';
import { isLargeNat } from '../../../linux/firewall/nft/selective-nft.ts';
import type { RuleChanges } from '../../../linux/firewall/ruleset-watch.ts';
import { NFPROTO } from '../../../linux/netlink/firewall/nftables.ts';
import type { Ruleset } from '../inspection/evaluator.ts';
import { parseRuleset } from '../inspection/ruleset.ts';
import { readRuleset, saveVariants } from './read-ruleset.ts';

/** The most tables that are listed one by one. Each takes a process, so with more, reading everything is cheaper. */
export const LISTED_TABLES_MAX = 4;
/**
 * Matches the comment lines that mark a table with native nftables rules or base chains: the warning of
 * iptables-save, and `REBUILT_NOTE`.
 */
const NATIVE_PART = /^# (Table|Rebuilt) /m;
/** Matches the table names that are safe to pass to nft, which might parse any other as a further command. */
export const PLAIN_NAME: RegExp = /^\w[\w-]*$/;

export class ForeignTables {
  readonly #exec: Exec;
  readonly #watch: RuleChanges | null;
  /** The cached rules of iptables' tables, valid while their fingerprint equals `state`. */
  readonly #known = new Map<Family, { readonly state: string; readonly rules: Ruleset }>();

  constructor(exec: Exec, watch: RuleChanges | null) {
    this.#exec = exec;
    this.#watch = watch;
  }

  /**
   * Like `readRuleset`, but the result may lack tsflannel's nftables tables, and nft's duplicate view of
   * iptables' tables.
   */
  async read(family: Family): Promise<Ruleset> {
    const watch = this.#watch;
    if (watch === null) return await readRuleset(this.#exec, family);

    const state = `${watch.iptablesState()}\n${watch.servicesState()}`;
    const known = this.#known.get(family);
    const ofIptables = known?.state === state ? known.rules : await this.#saveIptables(watch, family);
    const others = ofIptables && (await this.#listOthers(watch));
    if (ofIptables !== null && others !== null) {
      this.#known.set(family, { state, rules: ofIptables });
      return { ...ofIptables, nftables: [...ofIptables.nftables, ...others] };
    }

    const rules = await readRuleset(this.#exec, family);
    const nftables = rules.nftables.filter((chain) => isIptablesTable(chain.family, chain.table));
    if (rules.unreadable === undefined) this.#known.set(family, { state, rules: { ...rules, nftables } });
    return rules;
  }

  /** Reads iptables' tables without nft. Null if they may have rules or chains that only nft shows. */
  async #saveIptables(watch: RuleChanges, family: Family): Promise<Ruleset | null> {
    const inNft = nftTablesOf(watch, family);
    if (inNft.some(isLargeNat)) return null;

    const usual = await saveIptables(this.#exec, family, watch);
    const variants = [inNft, watch.legacyTables(family)].filter((tables) => tables.length > 0);
    const showsAll = variants.length === 0 || (variants.length === 1 && usual.text !== '');
    const saved = [usual.text, ...(showsAll ? [] : await saveVariants(this.#exec, family))];

    const hasEveryTable = inNft.every(({ name }) => saved.some((text) => text.includes(`*${name}\n`)));
    const isComplete = usual.lacks === null && hasEveryTable && !saved.some((text) => NATIVE_PART.test(text));
    return isComplete ? parseRuleset('', saved) : null;
  }

  /** The chains of the tables that are neither iptables' nor ours. Null if they cannot be read one by one. */
  async #listOthers(watch: RuleChanges): Promise<readonly NftChain[] | null> {
    const commands: (readonly string[])[] = [];
    for (const { family: protocol, name } of watch.tables()) {
      const family = TABLE_FAMILIES.find((each) => NFPROTO[each] === protocol);
      if (family === undefined || !PLAIN_NAME.test(name)) return null;
      if (!isOwnTable(name) && !isIptablesTable(family, name))
        commands.push(['nft', '--terse', 'list', 'table', family, name]);
    }
    if (commands.length > LISTED_TABLES_MAX) return null;

    const results = await Promise.all(commands.map((command) => this.#exec(command)));
    if (results.some(({ code }) => code !== 0)) return null;

    const { chains, unreadable } = parseNftListing(results.map(({ stdout }) => stdout).join(''));
    return unreadable.length === 0 ? chains : null;
  }
}
