/**
 * Corrects the native nftables rules that iptables misprints: `ip saddr @admins accept` comes
 * out as a bare `-j ACCEPT`. The affected rules are found over netlink, so nft is started only for a table that has
 * such a rule.
 */

import { EXIT, TsflannelError } from '../../../lib/errors.ts';
import { NetlinkError } from '../../netlink/errors.ts';
import type { SavedTables } from '../iptables/iptables-text.ts';
import { variantOf } from '../iptables/iptables-tool.ts';
import { asIptablesRule, UNKNOWN_TARGET } from '../iptables/native-rule.ts';
import { FAMILY_WORDS } from '../nft/nft-text.ts';
import { isLargeNat, nftTablesOf } from '../table-index.ts';
import type { Variant } from './iptables-tables.ts';

/** Returns `saved` with the misprinted rules corrected. kube-proxy's large table `nat` is not examined. */
export async function withoutMisprints(variant: Variant, saved: SavedTables): Promise<SavedTables> {
  const { listings, nft, family, tool } = variant;
  const { index } = listings.options;
  const { ip } = FAMILY_WORDS[family];
  const examined = nftTablesOf(index, family).filter(
    (each) => saved.tables.has(each.name) && !isLargeNat(each),
  );
  if (examined.length === 0 || tool.endsWith('-legacy')) return saved;

  const isOld = await isOldIptables(variant, saved);
  const tables = new Map(saved.tables);
  for (const { name: table } of examined) {
    const subject = { tool: 'nft', family: ip, table } as const;
    const find = () => index.misprints(family, table, isOld).catch(refuse);
    const misprints = await listings.cached(`misprints ${ip} ${table} ${isOld}`, subject, find);
    if (misprints.size === 0 || (await variantOf(listings.askIptables, tool)) !== '-nft') continue;

    const listed = (await nft.table(ip, table))?.chains ?? [];
    const chains = new Map(saved.tables.get(table));
    for (const [name, { policy, rules }] of chains) {
      const areMisprinted = misprints.get(name);
      if (areMisprinted === undefined) continue;
      const native = listed.find((chain) => chain.name === name)?.rules;
      chains.set(name, { policy, rules: correctChain(name, rules, areMisprinted, native) });
    }
    tables.set(table, chains);
  }
  return { ...saved, tables };
}

/**
 * Whether iptables is 1.8.7 or earlier. The version comes from the header of iptables-save, or from `--version` if the
 * tables were listed one by one, which gives no header. A version that cannot be read counts as old, because the output
 * of such a tool is then checked more strictly.
 */
async function isOldIptables({ listings, tool }: Variant, { header }: SavedTables): Promise<boolean> {
  const version = header ?? (await listings.askIptables([tool, '--version'])).stdout;
  const [major = 0, minor = 0, patch = 0] = / v(\d+)\.(\d+)\.(\d+)/.exec(version)?.slice(1).map(Number) ?? [];
  return (major - 1 || minor - 8 || patch - 7) <= 0;
}

function refuse(cause: unknown): never {
  if (!(cause instanceof NetlinkError)) throw cause;
  const text = `The kernel did not list the rules of iptables: ${cause.message}.`;
  throw TsflannelError.of('firewall-refused', EXIT.failed, text, 'Check that "nft list ruleset" works.', {
    cause,
  });
}

/**
 * A chain's printed rules, with the misprinted ones translated from nft's listing. `printed`, `areMisprinted` and
 * `listed` have different lengths if the chain has changed between the readings.
 */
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
