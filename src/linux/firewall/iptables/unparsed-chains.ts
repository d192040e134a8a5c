/**
 * Deletes rules from a chain that iptables cannot parse. iptables finds the rule to delete by parsing all earlier
 * ones, so a native nftables rule in FORWARD, such as a MAC address match, would keep tsflannel's jumps there
 * forever. This module deletes them with nft, by handle: a position could refer to another program's rule a moment
 * later.
 */
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, isIptablesCrash, output, runNft } from '../exec.ts';
import { FAMILY_WORDS, terseListing } from '../nft/nft-text.ts';
import { UNPARSED_RULE } from './iptables-text.ts';
import { asIptablesRule } from './native-rule.ts';
import { variantOf } from './selective-iptables.ts';

/** Matches an iptables rule's comment, which is missing from a rule that is translated from nft's listing. */
const COMMENT = / -m comment --comment ("[^"]*"|\S+)/;

/**
 * Wraps `run` so that a crash of iptables-nft counts as a rule that it cannot parse. It crashes while it reads some
 * native rules, such as `tcp flags != syn`, and so before it changes their table.
 */
export function crashesAsUnparsed(run: Exec): Exec {
  return async (argv, input) => {
    try {
      return await run(argv, input);
    } catch (error) {
      const tool = (argv[0] ?? '').replace(/-(save|restore)$/, '');
      if (!isIptablesCrash(error) || (await variantOf(run, tool)) !== '-nft') throw error;
      return { code: 1, stdout: '', stderr: `${UNPARSED_RULE.source} (SIGSEGV)` };
    }
  };
}

/**
 * Uses nft to run the `-D` lines of `input` that concern unparsable chains, and returns the remaining lines. `input`
 * is the iptables-restore input for one table. Throws TsflannelError.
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
