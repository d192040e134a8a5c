/** Builds the evaluator's input from the output of nft and iptables-save. Pure. */
import { incompatibleTables, parseTables } from '../../../linux/firewall/iptables/iptables-text.ts';
import { howUnlisted, parseNftListing } from '../../../linux/firewall/nft/nft-chains.ts';
import type { Ruleset } from './evaluator.ts';

const QUOTE_CHARS_MAX = 120;
const NAMED_TABLES_MAX = 8;

/**
 * Parses the output of `nft list ruleset` (`listing`) and of each variant of iptables-save (`saved`). `nativeTables` do
 * not count as unreadable when iptables cannot list them, because nft's listing is enough for them.
 */
export function parseRuleset(
  listing: string,
  saved: readonly string[],
  nativeTables: readonly string[] = [],
): Ruleset {
  const { chains, unreadable: lines } = parseNftListing(listing);
  // The table nat is never evaluated.
  const tables = saved
    .flatMap(incompatibleTables)
    .filter((table) => table !== 'nat' && !nativeTables.includes(table));
  const unlisted = lines.filter(howUnlisted).slice(0, NAMED_TABLES_MAX);
  const [unreadable] = [
    ...(unlisted.length > 0 ? [unlisted.join('; ')] : []),
    ...lines.map((line) => `"nft list ruleset" has the unknown line "${line.slice(0, QUOTE_CHARS_MAX)}"`),
    ...tables.map((table) => `iptables cannot list its table ${table}, which has native nftables rules`),
  ];
  return {
    iptables: saved.map(parseTables),
    nftables: chains,
    ...(nativeTables.length > 0 && { nativeTables }),
    ...(unreadable && { unreadable }),
    ...(unlisted.some((line) => howUnlisted(line) === 'crashes') && { hasNftCrashed: true }),
  };
}
