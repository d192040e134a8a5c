/**
 * Corrects the output of iptables-save, which prints `ip saddr @admins accept` as `-j ACCEPT`. The kernel
 * tells which rules are affected, so nft is started only for a table that has one.
 */

import { EXIT, TsflannelError } from '../../../lib/errors.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { NetlinkError } from '../../netlink/errors.ts';
import { type Exec, isCrash } from '../exec.ts';
import { type NftChain, parseNftRuleset } from '../nft/nft-chains.ts';
import { FAMILY_WORDS, terseListing } from '../nft/nft-text.ts';
import { isLargeNat } from '../nft/selective-nft.ts';
import type { TableIndex } from '../table-index.ts';
import { NO_CHAINS, parseTables, transaction } from './iptables-text.ts';
import { asIptablesRule, UNKNOWN_TARGET } from './native-rule.ts';
import { nftTablesOf, variantOf } from './selective-iptables.ts';

/** `saved` is what `${tool}-save` has printed. kube-proxy's large table `nat` is not examined. */
export async function withoutMisprints(
  run: Exec,
  index: TableIndex,
  family: Family,
  tool: string,
  saved: string,
): Promise<string> {
  const tables = nftTablesOf(index, family).filter(
    (table) => saved.includes(`*${table.name}\n`) && !isLargeNat(table),
  );

  let corrected = saved;
  for (const { name: table } of tables) {
    const misprints = await index.misprints(family, table).catch(refuse);
    if (misprints.size === 0 || (await variantOf(run, tool)) !== '-nft') continue;

    const listed = await listChains(run, `${FAMILY_WORDS[family].ip} ${table}`);
    const chains = [...(parseTables(saved).get(table) ?? NO_CHAINS)];
    const declarations = chains.map(([name, { policy }]) => `:${name} ${policy}`);
    const rules = chains.flatMap(([name, { rules: printed }]) => {
      const areMisprinted = misprints.get(name);
      if (areMisprinted === undefined) return printed;
      return correctChain(name, printed, areMisprinted, listed.find((chain) => chain.name === name)?.rules);
    });

    const section = new RegExp(`^\\*${table}\n.*?^COMMIT\n`, 'ms');
    corrected = corrected.replace(section, () => transaction(table, [...declarations, ...rules]));
  }
  return corrected;
}

function refuse(cause: unknown): never {
  if (!(cause instanceof NetlinkError)) throw cause;
  const text = `The kernel did not list the rules of iptables: ${cause.message}.`;
  throw TsflannelError.of('firewall-refused', EXIT.failed, text, 'Check that "nft list ruleset" works.', {
    cause,
  });
}

/** The three readings have different lengths if the chain has changed between them. */
function correctChain(
  chain: string,
  printed: readonly string[],
  areMisprinted: readonly boolean[],
  listed: readonly string[] | undefined,
): readonly string[] {
  if (listed !== undefined && printed.length !== areMisprinted.length)
    return listed.map((rule) => asIptablesRule(chain, rule));

  return printed.map((rule, at) => {
    if (!areMisprinted[at]) return rule;
    const native = listed?.length === printed.length ? listed[at] : undefined;
    return native === undefined ? `-A ${chain} ${UNKNOWN_TARGET}` : asIptablesRule(chain, native);
  });
}

/** Empty if nft cannot list the table. */
async function listChains(run: Exec, table: string): Promise<readonly NftChain[]> {
  try {
    return parseNftRuleset((await run(['nft', '--terse', terseListing(table)])).stdout);
  } catch (error) {
    if (isCrash(error)) return [];
    throw error;
  }
}
