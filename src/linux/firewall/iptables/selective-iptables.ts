/** Produces the output of iptables-save without some chains of a large table `nat`, and without fetching them. */
import { messageOf } from '../../../lib/errors.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { NFPROTO } from '../../netlink/firewall/nftables.ts';
import { type Exec, isRefusal, output } from '../exec.ts';
import { IPTABLES_TABLES } from '../nft/nft-chains.ts';
import { isLarge, type TableIndex } from '../table-index.ts';
import { FLANNEL_NAT_CHAIN, IPTABLES, transaction } from './iptables-text.ts';

const NAT_HOOKS = ['PREROUTING', 'INPUT', 'OUTPUT', 'POSTROUTING'];
/** A jump is the end of its rule. So are these targets, which need no option. */
const JUMP = /(?<= -[jg] )[^\s"]+$/gm;
const TARGET = /^(ACCEPT|DROP|RETURN|MASQUERADE|REDIRECT|LOG|NFLOG|TRACE|FULLCONENAT)$/;

export class SelectiveIptables {
  readonly #run: Exec;
  readonly #index: TableIndex;
  readonly #isSkipped: (chain: string) => boolean;

  /** The chains that `isSkipped` names seem empty. Those that no packet reaches otherwise are left out, except flannel's. */
  constructor(run: Exec, index: TableIndex, isSkipped: (chain: string) => boolean) {
    this.#run = run;
    this.#index = index;
    this.#isSkipped = isSkipped;
  }

  /** `suffix` names a variant, or is empty. Null if iptables-save itself has to run. */
  async save(family: Family, suffix: string): Promise<string | null> {
    const legacy = this.#index.legacyTables(family);
    const nft = this.#index
      .tables()
      .filter((table) => table.family === NFPROTO[family] && IPTABLES_TABLES.includes(table.name));
    if (![...legacy, ...nft].some((table) => table.name === 'nat' && isLarge(table))) return null;
    try {
      const variant = suffix || (await this.#defaultVariant(family));
      const tables = variant === '-legacy' ? legacy : nft;
      if (!tables.some((table) => table.name === 'nat' && isLarge(table))) return null;
      let saved = '';
      for (const { name } of tables) saved += await this.#saveTable(IPTABLES[family] + variant, name);
      return saved;
    } catch (error) {
      // A chain has just gone, or `nat` has native rules, which iptables-save reports.
      if (isRefusal(error)) return null;
      throw error;
    }
  }

  async #defaultVariant(family: Family): Promise<string> {
    return (await output(this.#run, [IPTABLES[family], '--version'])).includes('nf_tables')
      ? '-nft'
      : '-legacy';
  }

  async #saveTable(tool: string, name: string): Promise<string> {
    if (name === 'nat') return asSaved(name, await this.#listNat(tool));
    if (tool.endsWith('-legacy')) return await output(this.#run, [`${tool}-save`, '-t', name]);
    // Even with `-t`, iptables-nft-save fetches the rules of all tables.
    try {
      return asSaved(name, await output(this.#run, [tool, '-t', name, '-S']));
    } catch (error) {
      if (!isRefusal(error) || !messageOf(error).includes('incompatible')) throw error;
      return `# Table \`${name}' is incompatible\n`;
    }
  }

  /** Follows the jumps from the built-in chains. iptables-restore lists all chains of a level at once, and changes nothing. */
  async #listNat(tool: string): Promise<string> {
    const seen = new Set(NAT_HOOKS);
    let listing = '';
    for (let level = NAT_HOOKS; level.length > 0; ) {
      const commands = transaction(
        'nat',
        level.map((chain) => `-S ${chain}`),
      );
      const rules = await output(this.#run, [`${tool}-restore`, '--noflush', '--wait=5'], commands);
      const next = [...new Set(rules.match(JUMP))].filter((name) => !TARGET.test(name) && !seen.has(name));
      for (const chain of next) seen.add(chain);
      listing +=
        rules +
        next
          .filter(this.#isSkipped)
          .map((chain) => `-N ${chain}\n`)
          .join('');
      level = next.filter((chain) => !this.#isSkipped(chain));
    }
    if (seen.has(FLANNEL_NAT_CHAIN)) return listing;
    return listing + ((await listNatChain(this.#run, tool, FLANNEL_NAT_CHAIN)) ?? '');
  }
}

/** The output of `iptables -S` for one chain of `nat`; null if the chain is missing. */
export async function listNatChain(run: Exec, tool: string, chain: string): Promise<string | null> {
  try {
    // A command with an input is never cached.
    return await output(run, [tool, '--wait=5', '-t', 'nat', '-S', chain], '');
  } catch (error) {
    // Some versions of iptables-nft call a missing chain incompatible.
    if (/No chain|is incompatible/.test(String(error))) return null;
    throw error;
  }
}

/** Translates the output of `iptables -S`. */
function asSaved(table: string, listing: string): string {
  return `*${table}\n${listing.replace(/^-P /gm, ':').replace(/^-N (\S+)/gm, ':$1 -')}COMMIT\n`;
}
