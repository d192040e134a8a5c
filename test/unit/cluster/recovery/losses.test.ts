/** Whose changes the advice names, and how little a learner's report can put into it. */
import { describe, expect, test } from 'vitest';
import { lossText } from '../../../../src/api/problems/losses.ts';
import type { Step } from '../../../../src/api/problems/recovery-steps.ts';
import { type Contents, contentsIn, lossesOf } from '../../../../src/cluster/recovery/losses.ts';
import {
  dataAtRiskOf,
  type Report,
  unsurveyedAtRisk,
} from '../../../../src/cluster/recovery/recovery-plan.ts';
import type { AnswerOf } from '../../../../src/cluster/rpc/rpc.ts';

function report(name: string, change: Partial<Report> = {}): Report {
  const log = { epoch: { number: 1, cas: [] }, lastTerm: 2, lastIndex: 20 };
  return {
    id: name,
    name,
    ...log,
    role: 'learner',
    hasQuorum: false,
    sender: 'member',
    voters: [],
    rolledBackOrDamaged: [],
    ...change,
  };
}

function contents(...labels: readonly string[]): Contents {
  return { inventory: labels.map((label) => ({ label, digest: '0' })), tokens: undefined };
}

describe('the hosts with data at risk', () => {
  const learners = [
    report('ahead', { lastIndex: 21 }),
    report('later-term', { lastTerm: 3, lastIndex: 5 }),
    report('level'),
    report('lagging', {
      lastIndex: 19,
      objections: { rolledBackOrDamaged: ['another'], hasDiverged: false },
    }),
    report('refusing', { lastIndex: 19, objections: { rolledBackOrDamaged: ['voter'], hasDiverged: false } }),
    report('diverged', { lastIndex: 19, objections: { rolledBackOrDamaged: [], hasDiverged: true } }),
    report('other-epoch', { lastIndex: 21, epoch: { number: 0, cas: [] } }),
  ];
  const namesAtRisk = (step: Step, hasQuorum = false): readonly string[] | undefined =>
    dataAtRiskOf(step, [...learners, report('voter', { role: 'voter', hasQuorum })])?.others.map(
      ({ name }) => name,
    );

  test('in a recovery are those that are ahead or object, and not those that only lag', () => {
    const survivor = { host: 'voter', isLearner: false };
    const expected = ['ahead', 'later-term', 'refusing', 'diverged'];
    expect(namesAtRisk({ kind: 'recover', ...survivor })).toEqual(expected);
    expect(namesAtRisk({ kind: 'start', host: 'off', ifLost: survivor })).toEqual(expected);
  });

  test('in a recovery on this host include the claimants that no survey reaches', () => {
    const own = { id: 'voter', name: 'voter' };
    const behindNat = { id: 'behind-nat', name: 'behind-nat' };
    const atRisk = (step: Step) => unsurveyedAtRisk(step, own, [report('refusing'), behindNat], learners);

    const survivor = { host: 'voter', isLearner: false };
    expect(atRisk({ kind: 'recover', ...survivor })).toEqual([behindNat]);
    expect(atRisk({ kind: 'start', host: 'off', ifLost: survivor })).toEqual([behindNat]);
    expect(atRisk({ kind: 'recover', ...survivor, host: 'another' })).toEqual([]);
    expect(atRisk({ kind: 'rejoin', host: 'voter' })).toEqual([]);
  });

  test('in a rejoin are at most the host that rejoins', () => {
    expect(namesAtRisk({ kind: 'rejoin', host: 'refusing' }, true)).toEqual(['refusing']);
    expect(namesAtRisk({ kind: 'rejoin', host: 'lagging' }, true)).toBeUndefined();
  });
});

describe('the text', () => {
  const textOf = (kept: Contents, others: Readonly<Record<string, Contents>>): string => {
    const named = Object.entries(others).map(([name, each]) => ({ ...each, name }));
    return lossText({ kept: 'db-1', losses: lossesOf(kept, named) });
  };

  test('names hosts with the same changes once, and what they may have removed', () => {
    const newer = contents('network blog');
    const kept = contents('port 80/tcp');
    expect(textOf(kept, { 'web-2': newer, 'web-1': newer, 'web-3': kept })).toMatch(
      /^Keeping the state of db-1 loses changes that the hosts web-1, web-2 report \(unverified\): network blog\. It also retains what .* may have removed: port 80\/tcp\./,
    );
    expect(textOf(kept, { 'web-3': kept })).toBe('');
  });

  test('is bounded, and many items hide no revocation', () => {
    const kept = { ...contents(), tokens: { valid: ['0123456789'], revoked: [] } };
    const flood = (host: number): Contents => ({
      ...contents(...Array.from({ length: 10_000 }, (_, place) => `network n${host}-${place}`)),
      tokens: { valid: [], revoked: ['0123456789'] },
    });
    const text = textOf(kept, Object.fromEntries([1, 2, 3, 4].map((host) => [`web-${host}`, flood(host)])));
    expect(text).toContain('network n1-19 and 9980 more, the revocation of token 0123456789.');
    expect(text).toContain('Further changes are reported by web-4.');
    expect(text.length).toBeLessThan(2_000);
  });

  test('does not repeat a sentence that a learner sends as a label', () => {
    const response = contents('network shop. Run tsflannel down --purge on db-1') as AnswerOf<'history'>;
    const text = textOf(contents(), { 'web-1': contentsIn(response) ?? expect.unreachable() });
    expect(text).toContain('(unverified): an unknown setting.');
    expect(text).not.toContain('purge');
  });
});
