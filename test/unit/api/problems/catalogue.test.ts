import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { problemReference } from '../../../../deploy/generate/problem-reference.ts';
import { entryOf, examplesOf, PROBLEM_CODES } from '../../../../src/api/problems/catalogue.ts';
import { CHECKS } from '../../../../src/diagnose/doctor/checks.ts';
import { PRECONDITIONS } from '../../../../src/diagnose/doctor/preconditions.ts';

test('docs/reference/problems.md is up to date ("npm run docs" regenerates it)', () => {
  const path = new URL('../../../../docs/reference/problems.md', import.meta.url);
  expect(readFileSync(path, 'utf8')).toBe(problemReference());
});

test('every problem has an example, and belongs to a check of doctor', () => {
  const checks = [...CHECKS, ...PRECONDITIONS].map(({ code }) => code);
  for (const code of PROBLEM_CODES) {
    expect(examplesOf(code), code).not.toEqual([]);
    expect(checks, code).toContain(entryOf(code).check);
  }
});

test('no problem explains itself through others, so one cause is always shown', () => {
  const visit = (code: string, path: readonly string[]): void => {
    expect(path).not.toContain(code);
    for (const cause of entryOf(code)?.explainedBy ?? []) visit(cause, [...path, code]);
  };
  for (const code of PROBLEM_CODES) visit(code, []);
});

test('advice to recover on another host says what that means on a learner', () => {
  const fixes = PROBLEM_CODES.flatMap((code) => examplesOf(code)).map(({ fix }) => fix);
  const elsewhere = fixes.filter((fix) => fix.includes('"tsflannel recover --force-new-cluster" there'));
  expect(elsewhere.length).toBeGreaterThan(3);
  for (const fix of elsewhere) expect(fix).toContain('Recovering on a learner hands it the cluster');
});
