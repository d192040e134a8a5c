/**
 * Reads the rules of other programs again and again. The whole ruleset takes four tools, and includes our own
 * tables, which grow with the cluster. So while iptables' tables are untouched, only the other foreign tables
 * are listed.
 */
import type { Family } from '../../../lib/net/ip.ts';
import type { Exec } from '../../../linux/firewall/exec.ts';
import { IPTABLES_TABLES, type NftChain, parseNftListing } from '../../../linux/firewall/nft/nft-chains.ts';
import { TABLE_FAMILIES, TABLE_NAMES } from '../../../linux/firewall/nft/nft-description.ts';
import type { RuleChanges } from '../../../linux/firewall/ruleset-watch.ts';
import { NFPROTO } from '../../../linux/netlink/firewall/nftables.ts';
import type { Ruleset } from '../inspection/evaluator.ts';
import { readRuleset } from './read-ruleset.ts';

/** Each takes a process. With more, reading everything is cheaper. */
export const LISTED_TABLES_MAX = 4;
const NOT_LISTED: readonly string[] = [...IPTABLES_TABLES, ...TABLE_NAMES];
/** Other names might be more than a name to nft. */
export const PLAIN_NAME: RegExp = /^\w[\w-]*$/;

export class ForeignTables {
  readonly #exec: Exec;
  readonly #watch: RuleChanges | null;
  /** The rules in iptables' tables, as of this fingerprint. */
  readonly #known = new Map<Family, { readonly state: string; readonly rules: Ruleset }>();

  constructor(exec: Exec, watch: RuleChanges | null) {
    this.#exec = exec;
    this.#watch = watch;
  }

  /** Like `readRuleset`, but tsflannel's nftables tables may be missing. */
  async read(family: Family): Promise<Ruleset> {
    const state =
      this.#watch === null ? undefined : `${this.#watch.iptablesState()}\n${this.#watch.servicesState()}`;
    const known = this.#known.get(family);
    if (this.#watch !== null && known !== undefined && known.state === state) {
      const chains = await this.#listOthers(this.#watch);
      if (chains !== null) return { ...known.rules, nftables: [...known.rules.nftables, ...chains] };
    }

    const rules = await readRuleset(this.#exec, family);
    if (state !== undefined && rules.unreadable === undefined) {
      const nftables = rules.nftables.filter(({ table }) => IPTABLES_TABLES.includes(table));
      this.#known.set(family, { state, rules: { ...rules, nftables } });
    }
    return rules;
  }

  /** The chains of the tables that are neither iptables' nor ours. Null if they cannot be read one by one. */
  async #listOthers(watch: RuleChanges): Promise<readonly NftChain[] | null> {
    const commands: (readonly string[])[] = [];
    for (const { family: protocol, name } of watch.tables()) {
      const family = TABLE_FAMILIES.find((each) => NFPROTO[each] === protocol);
      if (family === undefined || !PLAIN_NAME.test(name)) return null;
      if (!NOT_LISTED.includes(name)) commands.push(['nft', '--terse', 'list', 'table', family, name]);
    }
    if (commands.length > LISTED_TABLES_MAX) return null;

    const results = await Promise.all(commands.map((command) => this.#exec(command)));
    if (results.some(({ code }) => code !== 0)) return null;

    const { chains, unreadable } = parseNftListing(results.map(({ stdout }) => stdout).join(''));
    return unreadable.length === 0 ? chains : null;
  }
}
