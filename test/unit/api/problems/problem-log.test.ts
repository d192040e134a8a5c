import { expect, test } from 'vitest';
import { ProblemLog } from '../../../../src/api/problems/problem-log.ts';
import { type Problem, parseProblem } from '../../../../src/api/status.ts';
import type { Log } from '../../../../src/lib/logging/log.ts';

const refused = (more: string): Problem =>
  parseProblem({
    code: 'kernel-refuses',
    severity: 'error',
    text: `Cannot add the route to 10.5.2.0/24: Nexthop has invalid gateway (ENETUNREACH)${more}.`,
    fix: 'Look at the interface.',
  });

test('a problem is logged once when it appears, and again only if it recurs', () => {
  const lines: string[] = [];
  const write =
    (level: string) =>
    (event: string, text: string): void => {
      lines.push(`${level} ${event} ${text}`);
    };
  const log: Log = { error: write('error'), warn: write('warn'), info: write('info'), debug: write('debug') };
  const problems = new ProblemLog(log);
  problems.update([refused('')]);
  problems.update([refused(' (and 3 more like it)')]);
  expect(lines).toEqual([
    'error kernel-refuses Cannot add the route to 10.5.2.0/24: Nexthop has invalid gateway (ENETUNREACH).',
  ]);
  problems.update([]);
  problems.update([
    refused(' (and 1 more like it)'),
    { ...refused(''), code: 'contested', severity: 'warning' },
  ]);
  expect(lines.slice(1).map((line) => line.split(' ').slice(0, 2).join(' '))).toEqual([
    'error kernel-refuses',
    'warn contested',
  ]);
});
