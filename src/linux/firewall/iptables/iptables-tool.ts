/**
 * Runs iptables, also on chains that it cannot parse. iptables finds a rule to delete by parsing all earlier
 * ones, so a native nftables rule in FORWARD, such as a MAC address match, would keep tsflannel's jumps there
 * forever. This module deletes them with nft, by handle: a position could refer to another program's rule a moment
 * later.
 */
import { type Exec, type ExecResult, isIptablesCrash, output, runNft, stdoutOf } from '../exec.ts';
import { terseListing } from '../nft/nft-text.ts';
import { asIptablesRule } from './native-rule.ts';

/** All users of iptables-legacy share one lock, for which we wait five seconds. iptables-nft has none. */
export const RESTORE_OPTIONS: readonly string[] = ['--noflush', '--wait=5'];
/** The error with which iptables-nft stops at some native rules, such as one that sets a mark or tests a MAC. */
const UNPARSED_RULE = 'Parsing nftables rule failed';
/** Matches an iptables rule's comment, which is missing from a rule that is translated from nft's listing. */
const COMMENT = / -m comment --comment ("[^"]*"|\S+)/;

/** The variant of an iptables program. */
export async function variantOf(run: Exec, tool: string): Promise<'-nft' | '-legacy'> {
  if (tool.endsWith('-nft')) return '-nft';
  if (tool.endsWith('-legacy')) return '-legacy';
  return (await output(run, [tool, '--version'])).includes('nf_tables') ? '-nft' : '-legacy';
}

/**
 * Runs a command of `tool`, or of its -save or -restore. A crash of iptables-nft counts as a rule that it cannot parse:
 * it crashes while it reads some native rules, such as `tcp flags != syn`, and so before it changes their table.
 */
export async function runIptables(
  run: Exec,
  tool: string,
  argv: readonly string[],
  input?: string,
): Promise<ExecResult> {
  try {
    return await run(argv, input);
  } catch (error) {
    if (!isIptablesCrash(error) || (await variantOf(run, tool)) !== '-nft') throw error;
    return { code: 1, stdout: '', stderr: `${UNPARSED_RULE} (SIGSEGV)` };
  }
}

/** Whether iptables has stopped at a rule that it cannot parse. */
export function isUnparsed({ stderr }: ExecResult): boolean {
  return stderr.includes(UNPARSED_RULE);
}

/** Has `iptables` or one of its variants make changes, as one transaction for each table. An empty input does nothing. */
export async function runRestore(run: Exec, tool: string, input: string): Promise<void> {
  if (input === '') return;
  const argv = [`${tool}-restore`, ...RESTORE_OPTIONS];
  let result = await runIptables(run, tool, argv, input);
  // Do not retry an input with several tables: those before the failed one would be written twice.
  if (isUnparsed(result) && !input.includes('\n*'))
    result = await runIptables(run, tool, argv, await deleteFromUnparsedChains(run, tool, input));
  stdoutOf(argv, result);
}

/**
 * Uses nft to run the `-D` lines of `input` that concern unparsable chains, and returns the remaining lines. `input`
 * is the iptables-restore input for one table. Throws TsflannelError.
 */
async function deleteFromUnparsedChains(run: Exec, tool: string, input: string): Promise<string> {
  const deletions = new Set<string>();
  const rest: string[] = [];
  const table = input.slice(1, input.indexOf('\n'));

  for (const line of input.split('\n')) {
    const candidates = await nftDeletions(run, tool, table, line);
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
  tool: string,
  table: string,
  line: string,
): Promise<readonly string[]> {
  const [, chain] = /^-D (\w[\w.-]*) \D/.exec(line) ?? [];
  if (chain === undefined || (await runIptables(run, tool, [tool, '-t', table, '-S', chain])).code === 0)
    return [];

  const title = `${tool.startsWith('ip6') ? 'ip6' : 'ip'} ${table}`;
  const listing = await output(run, ['nft', '--terse', '--handle', terseListing(title, chain)]);
  const wanted = line.replace('-D', '-A').replace(COMMENT, '');
  return [...listing.matchAll(/^\t\t(.*) # handle (\d+)$/gm)]
    .filter(([, rule = '']) => asIptablesRule(chain, rule) === wanted)
    .map(([, , handle]) => `delete rule ${title} ${chain} handle ${handle}\n`);
}
