/**
 * Caches the output of the firewall tools for as long as no rule of this host changes, so that `init` starts four tools
 * instead of seven. After a change by tsflannel only the affected listings are evicted, provided that the kernel's
 * transaction counter shows that no other program changed rules meanwhile.
 */
import type { Exec, ExecResult } from './exec.ts';
import { type RulesetWatch, stateAfter } from './ruleset-watch.ts';

/** The size limit of a cached listing, which has room for a rule for each of 5,000 members in both families. Longer listings are not kept. */
const CACHED_CHARACTERS_MAX: number = 2 << 20;

interface Entry {
  /** The fingerprint of all rules (`RulesetWatch.state()`) before the listing command ran. */
  readonly state: string;
  readonly result: ExecResult;
}

/** Wraps `run` with the cache. A command without stdin input is a cacheable listing; one with input changes rules. */
export function cachingExec(run: Exec, watch: Pick<RulesetWatch, 'state'>): Exec {
  const entries = new Map<string, Entry>();

  async function list(argv: readonly string[]): Promise<ExecResult> {
    const command = argv.join(' ');
    const state = watch.state();
    const known = entries.get(command);
    if (known?.state === state) return known.result;
    const result = await run(argv);
    if (result.stdout.length <= CACHED_CHARACTERS_MAX) entries.set(command, { state, result });
    return result;
  }

  async function change(argv: readonly string[], input: string): Promise<ExecResult> {
    const before = watch.state();
    const result = await run(argv, input);
    const state = watch.state();
    const isAlone = result.code === 0 && state === stateAfter(before, transactionsOf(argv, input));
    for (const [command, entry] of entries) {
      const isValid = isAlone && entry.state === before && !concerns(command, argv, input);
      if (isValid) entries.set(command, { ...entry, state });
      else entries.delete(command);
    }
    return result;
  }

  return (argv, input) => (input === undefined ? list(argv) : change(argv, input));
}

/** How many transactions a command makes: iptables makes one for each table. */
function transactionsOf([tool]: readonly string[], input: string): number {
  return tool === 'nft' ? 1 : [...input.matchAll(/^COMMIT$/gm)].length;
}

/** Whether running this tool with `input` may have changed the output of the listing command `command`. */
function concerns(command: string, [tool = '']: readonly string[], input: string): boolean {
  if (tool !== 'nft') return command === tool.replace('-restore', '-save');
  if (command.startsWith('nft --terse ') && changesOnlyElements(input)) return false;
  const [, table] = /^nft .*\blist (table \S+ \S+)$/.exec(command) ?? [];
  return table === undefined ? command.startsWith('nft ') : input.includes(`${table}\n`);
}

/** Whether an nft script only adds and deletes elements of named sets, which a terse listing leaves out. */
function changesOnlyElements(script: string): boolean {
  const commands = script.split('\n').filter((line) => !/^(table \S+ \S+)?$/.test(line));
  return commands.length > 0 && commands.every((line) => /^(add|delete) element /.test(line));
}
