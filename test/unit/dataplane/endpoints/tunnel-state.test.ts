import { expect, test } from 'vitest';
import { tunnelState } from '../../../../src/dataplane/endpoints/tunnel-health.ts';
import { Evidence } from '../../../../src/dataplane/paths/evidence.ts';

test('a tunnel is dead although an MTU probe that was sent with the first lost probe had a reply', () => {
  const evidence = new Evidence();
  evidence.answered(1_000, 1_001);
  for (let sentMs = 1_000; sentMs < 5_000; sentMs += 250) evidence.lost(sentMs, sentMs + 250);
  expect(tunnelState([evidence])).toBe('dead');
});
