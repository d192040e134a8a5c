/** What a learner gets of another host's problems. */
import { expect, test } from 'vitest';
import { examplesOf, PROBLEM_CODES, problem } from '../../../src/api/problems/catalogue.ts';
import { statusForLearners } from '../../../src/api/problems/for-learners.ts';

test("no problem of the catalogue shows its examples' containers, Docker networks or foreign routes", () => {
  const status = { problems: PROBLEM_CODES.flatMap((code) => examplesOf(code)) };
  const names = /shop_default|blog-db-1|network legacy|network lan|: web\b|on tun0/;
  expect(JSON.stringify(status)).toMatch(names);
  expect(JSON.stringify(statusForLearners(status))).not.toMatch(names);
});

test('problems of the cluster and the rest of the status stay as they are', () => {
  const status = { health: 'degraded', problems: [problem('no-lease', { name: 'b' })] };
  expect(statusForLearners(status)).toEqual(status);
});

test('of an unknown problem only the code and severity remain, and nothing of a malformed status', () => {
  const newer = {
    code: 'newer',
    severity: 'error',
    text: 'payroll',
    fix: 'payroll',
    containers: ['payroll'],
  };
  expect(statusForLearners({ problems: [newer] })).toEqual({
    problems: [
      {
        code: 'newer',
        severity: 'error',
        text: 'Problem newer.',
        fix: expect.stringMatching(/^For details/),
      },
    ],
  });
  expect(statusForLearners({ problems: 'payroll' })).toEqual({});
});
