/** The text that a run prints: a table of its faults, and the timeline of one that went wrong. Pure. */
import { groupBy } from '../../../src/lib/collections/group-by.ts';
import type { Step } from './history.ts';
import type { Attempt, Instance, Request } from './records.ts';
import { isLeak, type Verdict } from './verdict.ts';

export interface EvaluatedRequest extends Request {
  readonly verdict: Verdict;
}

/** What happened from the start of a fault until the cluster had recovered. */
export interface Outcome {
  readonly kind: string;
  readonly startMs: number;
  readonly endMs: number;
  readonly handovers: number;
  readonly requests: readonly EvaluatedRequest[];
  readonly attempts: readonly Attempt[];
  /** The longest time from a handover to the start of an early or wrong request. */
  readonly stalenessMs: number;
}

const COUNTED: readonly Verdict[] = ['failed', 'early', 'wrong'];

export const HEADING: string = line('', [
  'faults',
  'seconds',
  'handovers',
  'requests',
  ...COUNTED,
  'stale ms',
  'enforced',
  'leaked',
]);

function line(title: string, cells: readonly (string | number)[]): string {
  return title.padEnd(24) + cells.map((cell) => String(cell).padStart(10)).join('');
}

export function row(title: string, outcomes: readonly Outcome[]): string {
  const sum = (count: (outcome: Outcome) => number): number =>
    outcomes.reduce((total, each) => total + count(each), 0);
  const requests = outcomes.flatMap((outcome) => outcome.requests);
  return line(title, [
    outcomes.length,
    Math.round(sum(({ startMs, endMs }) => endMs - startMs) / 1000),
    sum(({ handovers }) => handovers),
    requests.length,
    ...COUNTED.map((counted) => requests.filter(({ verdict }) => verdict === counted).length),
    Math.max(0, ...outcomes.map(({ stalenessMs }) => stalenessMs)),
    sum(({ attempts }) => attempts.length),
    sum(({ attempts }) => attempts.filter(isLeak).length),
  ]);
}

export function table(outcomes: readonly Outcome[]): string {
  const rows = [...groupBy(outcomes, ({ kind }) => kind)].map(([kind, ofKind]) => row(kind, ofKind));
  return [HEADING, ...rows.sort(), row('total', outcomes)].join('\n');
}

export function timeline(
  { startMs, requests, attempts }: Outcome,
  instances: readonly Instance[],
  steps: readonly Step[],
): string {
  const starts = instances.map(({ startMs: atMs, host, application, address }) => ({
    atMs,
    text: `${host}: ${application} starts at ${address}`,
  }));
  const inOrder = requests.toSorted((a, b) => a.startMs - b.startMs);
  return [...steps, ...starts, ...lookupChanges(inOrder), ...wrongResponses(inOrder), ...leaks(attempts)]
    .filter(({ atMs }) => atMs >= startMs)
    .sort((a, b) => a.atMs - b.atMs)
    .map(({ atMs, text }) => `${((atMs - startMs) / 1000).toFixed(2).padStart(8)} ${text}`)
    .join('\n');
}

/** Follows one application, because the other mirrors it. */
function lookupChanges(requests: readonly Request[]): readonly Step[] {
  const latest = new Map<string, string>();
  const changes: Step[] = [];
  for (const { host, lookup, application, addresses, startMs } of requests) {
    if (application !== 'site' || lookup === 'service') continue;
    const client = `${host} finds ${application} by ${lookup}`;
    const result = addresses.join(' ') || 'nothing';
    if (latest.get(client) !== result) changes.push({ atMs: startMs, text: `${client}: ${result}` });
    latest.set(client, result);
  }
  return changes;
}

function wrongResponses(requests: readonly EvaluatedRequest[]): readonly Step[] {
  const wrong = requests.filter(({ verdict }) => verdict === 'wrong');
  const routes = groupBy(
    wrong,
    ({ host, lookup, responder }) => `from ${host} by ${lookup} to ${responder?.host}`,
  );
  return summaries('WRONG', routes);
}

function leaks(attempts: readonly Attempt[]): readonly Step[] {
  const routes = groupBy(
    attempts.filter(isLeak),
    ({ client, server }) => `from ${client.host} to ${server?.host}`,
  );
  return summaries('LEAKED', routes);
}

function summaries(
  title: string,
  routes: ReadonlyMap<string, readonly (Request | Attempt)[]>,
): readonly Step[] {
  return [...routes].map(([route, all]) => {
    const times = all.map(({ startMs }) => startMs);
    const atMs = Math.min(...times);
    return { atMs, text: `${title}: ${all.length} ${route}, over ${Math.max(...times) - atMs} ms` };
  });
}
