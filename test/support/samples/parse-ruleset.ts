/** Builds a snapshot of firewall rules from the texts that tests have. */
import { parseSaved } from '../../../src/linux/firewall/iptables/iptables-text.ts';
import { parseNftListing } from '../../../src/linux/firewall/nft/nft-chains.ts';
import { type Ruleset, rulesetOf } from '../../../src/linux/firewall/read/ruleset.ts';

/** Parses the output of `nft list ruleset`, and that of each variant of iptables-save. */
export function parseRuleset(listing: string, [usual = '', ...others]: readonly string[]): Ruleset {
  const nft = { ...parseNftListing(listing), unlisted: [] };
  return rulesetOf(nft, { ...parseSaved(usual), lacks: null, nativeTables: [] }, others.map(parseSaved));
}
