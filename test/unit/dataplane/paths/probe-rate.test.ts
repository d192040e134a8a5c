import { expect, test } from 'vitest';
import { Activity, ProbeBudget } from '../../../../src/dataplane/paths/probe-rate.ts';
import { type Cidr, toCidr } from '../../../../src/lib/net/cidr.ts';

const END_MS = 60_000;

test('low-priority probes use only the rate that other probes leave unused', () => {
  const budget = new ProbeBudget(0);
  let refused = 0;
  let patient = 0;
  for (let ms = 0; ms < END_MS; ms += 10) {
    // Regular probes use nearly all of their share.
    if (ms % 70 === 0 && !budget.take('regular', ms)) refused++;
    if (budget.take('patient', ms)) patient++;
  }
  expect(refused).toBe(0);
  expect(patient / (END_MS / 1_000)).toBeGreaterThan(4.5);
  for (let urgent = 0; urgent < 44; urgent++) expect(budget.take('urgent', END_MS)).toBe(true);
});

test('the total probe rate is at most twenty per second', () => {
  const budget = new ProbeBudget(0);
  let taken = 0;
  for (let ms = 0; ms < END_MS; ms += 10)
    for (const need of ['patient', 'regular', 'urgent'] as const) if (budget.take(need, ms)) taken++;
  expect(taken / (END_MS / 1_000)).toBeLessThanOrEqual(20 + 1);
});

const [a, b] = [toCidr('10.5.1.0/24'), toCidr('10.5.2.0/24')];
const counts = (first: bigint, second: bigint): ReadonlyMap<Cidr, bigint> =>
  new Map([
    [a, first],
    [b, second],
  ]);

test('a peer counts as busy for ten seconds after its packet counter increases', () => {
  const activity = new Activity();
  expect(activity.update(counts(0n, 0n), 0)).toEqual(new Set());
  expect(activity.update(counts(3n, 0n), 1_000)).toEqual(new Set([a]));
  expect(activity.update(counts(3n, 1n), 11_000)).toEqual(new Set([a, b]));
  expect(activity.update(counts(3n, 1n), 11_001)).toEqual(new Set([b]));
  expect(activity.update(counts(3n, 1n), 21_001)).toEqual(new Set());
});

test('packets counted before the first reading or after a counter reset also mark a peer as busy', () => {
  const activity = new Activity();
  expect(activity.update(counts(0n, 900n), 0)).toEqual(new Set([b]));
  expect(activity.update(counts(0n, 900n), 20_000)).toEqual(new Set());
  expect(activity.update(counts(0n, 5n), 21_000)).toEqual(new Set([b]));
  expect(activity.update(counts(0n, 0n), 40_000)).toEqual(new Set());
});

test('the last traffic reading is used for ten seconds while counters are unreadable, then is unknown', () => {
  const activity = new Activity();
  expect(activity.update(null, 0)).toBe(null);
  activity.update(counts(1n, 0n), 1_000);
  expect(activity.update(null, 9_000)).toEqual(new Set([a]));
  expect(activity.update(null, 11_001)).toBe(null);
  expect(activity.update(counts(1n, 0n), 12_000)).toEqual(new Set());
});

test('a peer without a traffic counter is forgotten', () => {
  const activity = new Activity();
  activity.update(counts(1n, 1n), 0);
  expect(activity.update(new Map([[a, 1n]]), 1_000)).toEqual(new Set([a]));
});
