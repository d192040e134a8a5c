/**
 * Runs all checks on a host record and gives the list that `doctor` prints. Pure. A problem of `status` that belongs to
 * no check is shown with the one that takes such problems, so that nothing is lost.
 */
import type { Problem } from '../observe/status.ts';
import { type Check, isSkipped, problemsOf } from './check.ts';
import { CHECKS } from './checks.ts';
import type { HostRecord } from './host-record.ts';

export type CheckState = 'ok' | 'warning' | 'failed' | 'skipped';

export interface CheckResult {
  readonly code: string;
  readonly title: string;
  readonly looksAt: string;
  readonly state: CheckState;
  /** Why the check was skipped; null if it was not. */
  readonly reason: string | null;
  readonly findings: readonly Problem[];
  /** What `--fix` did about the findings, one sentence for each fix. */
  readonly done: readonly string[];
}

export function examine(record: HostRecord, checks: readonly Check[] = CHECKS): readonly CheckResult[] {
  const problems = problemsOf(record);
  const claimed = new Set(checks.flatMap((check) => check.problems));
  const unclaimed = problems.filter(({ code }) => !claimed.has(code));
  return checks.map((check) => {
    const reported = problems.filter(({ code }) => check.problems.includes(code));
    return result(check, record, check.takesOthers === true ? unclaimed : reported);
  });
}

/** Runs one check. Its own finding replaces a problem of `status` with the same code, because it says more. */
function result(
  { code, title, looksAt, judge }: Check,
  record: HostRecord,
  reported: readonly Problem[],
): CheckResult {
  const verdict = judge(record);
  const own = isSkipped(verdict) ? [] : verdict;
  const findings = [...reported.filter((problem) => own.every((mine) => mine.code !== problem.code)), ...own];
  const base = { code, title, looksAt, done: [] };
  if (findings.length === 0 && isSkipped(verdict))
    return { ...base, state: 'skipped', reason: verdict.skipped, findings };
  return { ...base, state: stateOf(findings), reason: null, findings };
}

function stateOf(findings: readonly Problem[]): CheckState {
  if (findings.some(({ severity }) => severity === 'error')) return 'failed';
  return findings.length > 0 ? 'warning' : 'ok';
}

/** Whether no check found a problem. */
export function isWell(results: readonly CheckResult[]): boolean {
  return results.every(({ state }) => state === 'ok' || state === 'skipped');
}
