import { expect, test } from 'vitest';
import { Evidence } from '../../../../src/dataplane/paths/evidence.ts';

const EVERY_MS = 500;

test('probes lost while a path was down do not count toward its loss rate', () => {
  const evidence = new Evidence();
  let nowMs = 0;
  const probe = (answered: boolean): void => {
    nowMs += EVERY_MS;
    if (answered) evidence.answered(nowMs, nowMs + 1);
    else evidence.lost(nowMs, nowMs + evidence.timeoutMs);
  };
  for (let i = 0; i < 20; i++) probe(i % 10 !== 5);
  expect(evidence.lossWhileAlive).toBeCloseTo(0.1, 1);
  for (let i = 0; i < 40; i++) probe(false);
  expect(evidence.state).toBe('dead');
  probe(true);
  expect(evidence.loss).toBeGreaterThan(0.8);
  expect(evidence.lossWhileAlive).toBeLessThan(0.11);
});

test('a path to a newly added host starts with no loss', () => {
  const evidence = new Evidence();
  for (let ms = 0; ms < 1_000; ms += 200) evidence.lost(ms, ms + 500);
  expect(evidence.loss).toBe(1);
  evidence.answered(1_500, 1_501);
  evidence.lost(1_400, 1_900);
  expect(evidence.loss).toBe(0);
});
