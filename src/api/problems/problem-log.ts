/**
 * Writes the problems of `status` to the log: each when it appears, and again only if it was gone in between. Two
 * problems that differ only in "(and N more like it)" count as the same.
 */

import type { Log } from '../../lib/log.ts';
import type { Problem } from '../status.ts';

export class ProblemLog {
  readonly #log: Log;
  #known: ReadonlySet<string> = new Set();

  constructor(log: Log) {
    this.#log = log;
  }

  /** Takes all present problems, and logs the new ones. */
  update(problems: readonly Problem[]): void {
    const now = new Map(problems.map((problem) => [keyOf(problem), problem]));
    for (const [key, { code, severity, text, fix }] of now)
      if (!this.#known.has(key)) this.#log[severity === 'error' ? 'error' : 'warn'](code, text, { fix });
    this.#known = new Set(now.keys());
  }
}

function keyOf({ code, text }: Problem): string {
  return `${code} ${text.replace(/ \(and \d+ more like it\)/, '')}`;
}
