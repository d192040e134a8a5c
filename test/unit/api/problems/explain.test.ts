import { describe, expect, test } from 'vitest';
import { examplesOf, problem, problemFromError } from '../../../../src/api/problems/catalogue.ts';
import { markExplained, sharedProblems, shownProblems } from '../../../../src/api/problems/explain.ts';
import { haltedText } from '../../../../src/api/problems/history.ts';
import type { Problem } from '../../../../src/api/status.ts';
import { reworded } from '../../../support/samples/reworded.ts';

const down = (name: string): Problem => ({ ...(examplesOf('peer-down')[0] as Problem), peers: [name] });
const udpBlocked = (...names: string[]): Problem => problem('udp-blocked', { names, ports: [6473] });
const agentDown = (host: number, port = 6473): Problem =>
  problem('agent-down', { name: `db-${host}`, ip: `192.0.2.${host}`, port });
const causesOf = (...problems: Problem[]): unknown =>
  markExplained(problems).map(({ explainedBy }) => explainedBy);

describe('a problem that another explains', () => {
  const conflict = problem('route-conflict', { dst: '10.5.2.0/24', metric: 0, count: 1 });
  const missing = problem('route-missing', { count: 1, desired: 2, destinations: [] });

  test('stays in the list with its cause, and is not shown', () => {
    expect(causesOf(missing, conflict)).toEqual(['route-conflict', undefined]);
    expect(shownProblems(markExplained([missing, conflict]))).toEqual([conflict]);
    expect(shownProblems(markExplained([missing]))).toEqual([missing]);
  });

  test('needs a cause for each host that it is about', () => {
    expect(causesOf(udpBlocked('b'), down('c'))).toEqual([undefined, undefined]);
    expect(causesOf(udpBlocked('b', 'c'), down('c'))).toEqual([undefined, undefined]);
    expect(causesOf(udpBlocked('b', 'c'), down('b'), down('c'))).toEqual(['peer-down', undefined, undefined]);
  });

  test('is shown if it is an error and the cause is only a warning', () => {
    expect(causesOf(missing, { ...conflict, severity: 'warning' })).toEqual([undefined, undefined]);
  });

  test('is shown if its code is not in the catalogue', () => {
    const unknown = problemFromError({ code: 'constructor', exitCode: 1, text: 'Text.', fix: 'Fix.' });
    expect(shownProblems(markExplained([unknown, conflict]))).toEqual([unknown, conflict]);
  });
});

describe('the same problem about many hosts', () => {
  test('is shown once, apart from one with other facts', () => {
    const many = Array.from({ length: 100 }, (_, at) => agentDown(at + 1));
    expect(shownProblems([...many, agentDown(200, 7000)]).map(({ text }) => text)).toEqual([
      expect.stringMatching(
        /^No agent .* db-1 \(192\.0\.2\.1\)\. The same applies to db-2, .* and 94 more\.$/,
      ),
      agentDown(200, 7000).text,
    ]);
  });

  test('is merged only if the same hosts report it', () => {
    const shared = sharedProblems([
      { name: 'a', problems: [agentDown(1), agentDown(2), agentDown(3)] },
      { name: 'b', problems: [agentDown(1), agentDown(2)] },
    ]);
    expect(shared.map(({ hosts, peers }) => [hosts, peers])).toEqual([
      [
        ['a', 'b'],
        ['db-1', 'db-2'],
      ],
      [['a'], ['db-3']],
    ]);
  });
});

test('two reports of a divergence become one, whatever their words', () => {
  const report = (own: string, other: string, items: string | null): Problem =>
    reworded(
      problem('history-diverged', {
        own: { name: own, items, revoked: [] },
        other: { name: other, items, revoked: [] },
        isHalted: items === null,
        step: { kind: 'wait', host: own, until: 'compared' },
      }),
    );
  const compared = report('b', 'a', 'network shop');

  const shared = sharedProblems([
    { name: 'a', problems: [report('a', 'b', null)] },
    { name: 'b', problems: [compared, report('b', 'c', '')] },
  ]);
  expect(shared).toMatchObject([
    { hosts: ['a', 'b'], text: `${compared.text} ${haltedText('a')}` },
    { hosts: ['b'] },
  ]);
});
