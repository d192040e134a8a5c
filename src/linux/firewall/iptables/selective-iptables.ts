/**
 * Produces the output of iptables-save table by table: without fetching some chains of a large table `nat`,
 * or without the tables that iptables cannot parse.
 */
import type { Family } from '../../../lib/net/ip.ts';
import { NFPROTO, type TableInfo } from '../../netlink/firewall/nftables.ts';
import { type Exec, isRefusal, output } from '../exec.ts';
import { IPTABLES_TABLES } from '../nft/nft-chains.ts';
import { isLarge, type TableIndex } from '../table-index.ts';
import { FLANNEL_NAT_CHAIN, IPTABLES, transaction, UNPARSED_RULE } from './iptables-text.ts';

const NAT_HOOKS = ['PREROUTING', 'INPUT', 'OUTPUT', 'POSTROUTING'];
/**
 * Matches the chain to which a rule jumps, and also the targets in `TARGET`, which need no option and so end
 * a rule too.
 */
const JUMP = /(?<= -[jg] )[^\s"]+$/gm;
const TARGET = /^(ACCEPT|DROP|RETURN|MASQUERADE|REDIRECT|LOG|NFLOG|TRACE|FULLCONENAT)$/;

export class SelectiveIptables {
  readonly #run: Exec;
  readonly #index: TableIndex;
  readonly #isSkipped: (chain: string) => boolean;

  /**
   * The chains for which `isSkipped` is true are listed as empty. Chains that packets reach only through them, or not
   * at all, are left out, except flannel's.
   */
  constructor(run: Exec, index: TableIndex, isSkipped: (chain: string) => boolean) {
    this.#run = run;
    this.#index = index;
    this.#isSkipped = isSkipped;
  }

  /**
   * The rules in the format of iptables-save; null if iptables-save itself has to run. `suffix` is `-nft`,
   * `-legacy` or empty.
   */
  async save(family: Family, suffix: string): Promise<string | null> {
    const legacy = this.#index.legacyTables(family);
    const nft = nftTablesOf(this.#index, family);
    if (![...legacy, ...nft].some((table) => table.name === 'nat' && isLarge(table))) return null;
    try {
      const variant = await variantOf(this.#run, IPTABLES[family] + suffix);
      const tables = variant === '-legacy' ? legacy : nft;
      if (!tables.some((table) => table.name === 'nat' && isLarge(table))) return null;
      let saved = '';
      for (const { name } of tables) saved += await this.#saveTable(IPTABLES[family] + variant, name);
      return saved;
    } catch (error) {
      // Fall back to iptables-save. Either a chain was just deleted, or `nat` has native nftables rules, which
      // iptables-save reports.
      if (isRefusal(error)) return null;
      throw error;
    }
  }

  /**
   * Lists the tables one by one, for an iptables-nft whose iptables-save has stopped at a rule. That rule's
   * table counts as incompatible.
   */
  async saveParsedTables(family: Family, tool: string): Promise<string> {
    let saved = '';
    for (const { name } of nftTablesOf(this.#index, family)) saved += await this.#listTable(tool, name);
    return saved;
  }

  async #saveTable(tool: string, name: string): Promise<string> {
    if (name === 'nat') return asSaved(name, await this.#listNat(tool));
    if (tool.endsWith('-legacy')) return await output(this.#run, [`${tool}-save`, '-t', name]);
    return await this.#listTable(tool, name);
  }

  /** Lists one table with `iptables -S`, because iptables-nft-save fetches the rules of all tables even with `-t`. */
  async #listTable(tool: string, name: string): Promise<string> {
    const command = [tool, '-t', name, '-S'];
    const result = await this.#run(command);
    if (result.stderr.includes('is incompatible') || UNPARSED_RULE.test(result.stderr))
      return `# Table \`${name}' is incompatible\n`;
    return asSaved(name, await output(async () => result, command));
  }

  /**
   * Lists `nat` by following the jumps from the built-in chains. iptables-restore lists all chains of a level at once,
   * and changes nothing.
   */
  async #listNat(tool: string): Promise<string> {
    const seen = new Set(NAT_HOOKS);
    let listing = '';
    for (let level = NAT_HOOKS; level.length > 0;) {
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

/** The tables of iptables-nft that the kernel has. */
export function nftTablesOf(index: TableIndex, family: Family): readonly TableInfo[] {
  return index
    .tables()
    .filter((table) => table.family === NFPROTO[family] && IPTABLES_TABLES.includes(table.name));
}

/** The variant of an iptables program: `-nft` or `-legacy`. */
export async function variantOf(run: Exec, tool: string): Promise<string> {
  const [suffix] = /-(nft|legacy)$/.exec(tool) ?? [];
  return suffix ?? ((await output(run, [tool, '--version'])).includes('nf_tables') ? '-nft' : '-legacy');
}

/** The output of `iptables -S` for one chain of `nat`; null if the chain is missing. */
export async function listNatChain(run: Exec, tool: string, chain: string): Promise<string | null> {
  try {
    // The empty input bypasses the cache of tool output, which skips commands with an input.
    return await output(run, [tool, '--wait=5', '-t', 'nat', '-S', chain], '');
  } catch (error) {
    // Some versions of iptables-nft call a missing chain incompatible.
    if (/No chain|is incompatible/.test(String(error))) return null;
    throw error;
  }
}

/** Translates the output of `iptables -S` into the format of iptables-save. */
function asSaved(table: string, listing: string): string {
  return `*${table}\n${listing.replace(/^-P /gm, ':').replace(/^-N (\S+)/gm, ':$1 -')}COMMIT\n`;
}
