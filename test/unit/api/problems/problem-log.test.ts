import { expect, test } from 'vitest';
import { problem } from '../../../../src/api/problems/catalogue.ts';
import { ProblemLog } from '../../../../src/api/problems/problem-log.ts';
import type { Problem } from '../../../../src/api/status.ts';
import type { Log } from '../../../../src/lib/logging/log.ts';

const conflict = (count: number): Problem =>
  problem('route-conflict', { dst: '10.5.2.0/24', metric: 0, count });

test('a problem is logged once when it appears, and again only if it recurs', () => {
  const lines: string[] = [];
  const write =
    (level: string) =>
    (event: string, text: string): void => {
      lines.push(`${level} ${event} ${text}`);
    };
  const log: Log = { error: write('error'), warn: write('warn'), info: write('info'), debug: write('debug') };
  const problems = new ProblemLog(log);
  problems.update([conflict(1)]);
  problems.update([conflict(4)]);
  expect(lines).toEqual([`error route-conflict ${conflict(1).text}`]);
  problems.update([]);
  problems.update([conflict(2), { ...conflict(1), code: 'contested', severity: 'warning' }]);
  expect(lines.slice(1).map((line) => line.split(' ').slice(0, 2).join(' '))).toEqual([
    'error route-conflict',
    'warn contested',
  ]);
});
