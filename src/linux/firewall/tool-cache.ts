/**
 * Caches the output of the firewall tools for as long as no rule of this host changes, which saves a process for each
 * repeated listing. After a change of our own, only the affected listings are evicted, provided that the kernel's
 * transaction counter shows that no other program changed rules meanwhile.
 */
import type { Exec, ExecResult } from './exec.ts';
import { type RulesetWatch, stateAfter } from './ruleset-watch.ts';

/** The size limit of a cached answer, some thousand rules. Longer answers are not kept. */
const CACHED_CHARACTERS_MAX: number = 1 << 20;

interface Answer {
  /** The fingerprint of all rules (`RulesetWatch.state()`) before the listing command ran. */
  readonly state: string;
  readonly result: ExecResult;
}

/** Wraps `run` with the cache. A command without stdin input is a cacheable listing; one with input changes rules. */
export function cachingExec(run: Exec, watch: Pick<RulesetWatch, 'state'>): Exec {
  const answers = new Map<string, Answer>();

  async function ask(argv: readonly string[]): Promise<ExecResult> {
    const question = argv.join(' ');
    const state = watch.state();
    const known = answers.get(question);
    if (known?.state === state) return known.result;
    const result = await run(argv);
    if (result.stdout.length <= CACHED_CHARACTERS_MAX) answers.set(question, { state, result });
    return result;
  }

  async function change(argv: readonly string[], input: string): Promise<ExecResult> {
    const before = watch.state();
    const result = await run(argv, input);
    const state = watch.state();
    const isAlone = result.code === 0 && state === stateAfter(before, transactionsOf(argv, input));
    for (const [question, answer] of answers) {
      const isValid = isAlone && answer.state === before && !concerns(question, argv, input);
      if (isValid) answers.set(question, { ...answer, state });
      else answers.delete(question);
    }
    return result;
  }

  return (argv, input) => (input === undefined ? ask(argv) : change(argv, input));
}

/** How many transactions a command makes: iptables makes one for each table. */
function transactionsOf([tool]: readonly string[], input: string): number {
  return tool === 'nft' ? 1 : [...input.matchAll(/^COMMIT$/gm)].length;
}

/** Whether running this tool with `input` may have changed the output of the listing command `question`. */
function concerns(question: string, [tool = '']: readonly string[], input: string): boolean {
  if (tool !== 'nft') return question === tool.replace('-restore', '-save');
  const [, table] = /^nft .*\blist (table \S+ \S+)$/.exec(question) ?? [];
  return table === undefined ? question.startsWith('nft ') : input.includes(`${table}\n`);
}
