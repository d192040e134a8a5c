/**
 * Lets a component log its problems at once, however briefly they last; the agent's StatusLog logs all other problems.
 * A problem is logged again only if it was gone in between. Two that differ only in "(and N more like it)" count as the
 * same.
 */

import type { Log, ProcessLog } from '../../lib/logging/log.ts';
import type { Problem } from '../status.ts';
import { inTermsOf, textWithoutCount } from './catalogue.ts';
import type { PlatformTerms } from './runtime-terms.ts';

/** A log that may know its agent's platform. The parts of an agent pass it on as a plain `Log`. */
interface PlatformLog extends Log {
  readonly terms?: PlatformTerms;
}

/** Returns a log that words problems for a platform: Docker, Podman or Kubernetes. */
export function withTerms(log: ProcessLog, terms: PlatformTerms): ProcessLog & PlatformLog {
  return {
    terms,
    warnedAtMs: log.warnedAtMs,
    error: (...entry) => log.error(...entry),
    warn: (...entry) => log.warn(...entry),
    info: (...entry) => log.info(...entry),
    debug: (...entry) => log.debug(...entry),
    get level() {
      return log.level;
    },
    set level(level) {
      log.level = level;
    },
  };
}

export function logProblem(log: PlatformLog, found: Problem): void {
  const { code, severity, text, fix } = log.terms === undefined ? found : inTermsOf(log.terms, found);
  log[severity === 'error' ? 'error' : 'warn'](code, text, { fix });
}

export class ProblemLog {
  readonly #log: PlatformLog;
  #known: ReadonlySet<string> = new Set();

  constructor(log: PlatformLog) {
    this.#log = log;
  }

  /** Takes all present problems, and logs the new ones. */
  update(problems: readonly Problem[]): void {
    const now = new Map(problems.map((problem) => [keyOf(problem), problem]));
    for (const [key, problem] of now) if (!this.#known.has(key)) logProblem(this.#log, problem);
    this.#known = new Set(now.keys());
  }
}

function keyOf(problem: Problem): string {
  return `${problem.code} ${textWithoutCount(problem)}`;
}
