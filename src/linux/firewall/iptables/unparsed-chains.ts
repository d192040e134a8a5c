/**
 * Deletes rules from a chain that iptables cannot parse. iptables finds the rule to delete by parsing all earlier ones,
 * so a native test of a MAC address in FORWARD would keep tsflannel's jumps there forever. nft deletes them by their
 * handles instead: a position could be another program's rule a moment later.
 */
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, output, runNft } from '../exec.ts';
import { FAMILY_WORDS, terseListing } from '../nft/nft-text.ts';
import { asIptablesRule } from './native-rule.ts';

/** Matches a rule's comment, which the translation of nft's listing lacks. */
const COMMENT = / -m comment --comment ("[^"]*"|\S+)/;

/**
 * Carries out the deletions from unparsable chains in one table's input for iptables-restore, and returns the rest.
 * Throws TsflannelError.
 */
export async function deleteFromUnparsedChains(
  run: Exec,
  family: Family,
  tool: string,
  input: string,
): Promise<string> {
  const deletions = new Set<string>();
  const rest: string[] = [];
  const table = input.slice(1, input.indexOf('\n'));

  for (const line of input.split('\n')) {
    const candidates = await nftDeletions(run, family, tool, table, line);
    const deletion = candidates.find((command) => !deletions.has(command));
    if (deletion === undefined) rest.push(line);
    else deletions.add(deletion);
  }

  if (deletions.size > 0) await runNft(run, [...deletions].join(''));
  return rest.join('\n');
}

/** A command for each rule that `line` may delete; none if iptables can list the chain. */
async function nftDeletions(
  run: Exec,
  family: Family,
  tool: string,
  table: string,
  line: string,
): Promise<readonly string[]> {
  const [, chain] = /^-D (\w[\w.-]*) \D/.exec(line) ?? [];
  if (chain === undefined || (await run([tool, '-t', table, '-S', chain])).code === 0) return [];

  const title = `${FAMILY_WORDS[family].ip} ${table}`;
  const listing = await output(run, ['nft', '--terse', '--handle', terseListing(title, chain)]);
  const wanted = line.replace('-D', '-A').replace(COMMENT, '');
  return [...listing.matchAll(/^\t\t(.*) # handle (\d+)$/gm)]
    .filter(([, rule = '']) => asIptablesRule(chain, rule) === wanted)
    .map(([, , handle]) => `delete rule ${title} ${chain} handle ${handle}\n`);
}
