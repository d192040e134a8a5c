/** Caches each listing of the firewall tools for as long as the rules that it shows are unchanged. */
import { type Exec, type ExecResult, isCrash } from './exec.ts';
import { isOwnTable, TABLE_FAMILIES } from './nft/nft-description.ts';
import type { RuleChanges } from './ruleset-watch.ts';

/** The size limit of a cached listing. It is enough for one rule per member and address family, with 5,000 members. */
const CACHED_CHARACTERS_MAX: number = 2 << 20;
/**
 * The most cached commands; beyond that, the cache is emptied. A limit is needed because commands name foreign
 * tables, which come and go.
 */
const ENTRIES_MAX = 128;

type Watch = Pick<RuleChanges, 'generation' | 'hostState' | 'iptablesState' | 'versionOf'>;

interface Entry {
  /** The fingerprint of the listed rules before the command ran. */
  readonly state: string | number;
  /** The command's result. A crash of nft is cached too, because it would recur, each time with a core dump. */
  readonly result: Promise<ExecResult>;
}

/**
 * Wraps `run` with the cache. Only listings are cached: commands without input, and iptables-restore with an input
 * that lists chains (`-S`).
 */
export function cachingExec(run: Exec, watch: Watch): Exec {
  const entries = new Map<string, Entry>();

  return async (argv, input) => {
    if (input !== undefined && !/^\*\w+\n-S /.test(input)) {
      const result = await run(argv, input);
      // Clear the cache after a write to `nat`: with iptables-legacy, the fingerprints miss some changes to that table.
      if (/^\*nat$/m.test(input)) entries.clear();
      return result;
    }
    const command = `${argv.join(' ')}\n${input ?? ''}`;
    const state = stateOf(command, watch);
    const known = entries.get(command);
    if (known?.state === state) return await known.result;
    const result = run(argv, input);
    // The error for a missing chain is cached too. Other failures may be temporary, as when iptables finds its lock
    // taken.
    const isLasting = ({ code, stdout }: ExecResult): boolean =>
      (code === 0 || command.includes('list chain ')) && stdout.length <= CACHED_CHARACTERS_MAX;
    if (entries.size >= ENTRIES_MAX) entries.clear();
    if (await result.then(isLasting, isCrash)) entries.set(command, { state, result });
    return await result;
  };
}

/** The fingerprint of what a command lists. */
function stateOf(command: string, watch: Watch): Entry['state'] {
  if (!command.startsWith('nft ')) return watch.iptablesState(/(?: -t |\n\*)(\w+)/.exec(command)?.[1]);
  if (command === 'nft --terse list ruleset\n') return watch.hostState();
  const [, word, table = ''] = /\blist (?:table|chain) (\S+) (\S+)/.exec(command) ?? [];
  const family = TABLE_FAMILIES.find((each) => each === word);
  // tsflannel's own tables use the kernel's generation, because their periodic check must notice changes without
  // events.
  return family === undefined || isOwnTable(table) ? watch.generation() : watch.versionOf(family, table);
}
