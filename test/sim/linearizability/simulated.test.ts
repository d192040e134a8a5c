/** The histories of clients of simulated clusters are linearizable under every fault that the simulator knows. */
import { expect, it } from 'vitest';
import { compiled } from '../compiled.ts';

const { simulateHistory } = compiled<typeof import('./simulated-clients.ts')>(
  'test/sim/linearizability/simulated-clients.ts',
);

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const HISTORIES = LONG ? 5_000 : 2;

it(`${HISTORIES} histories are linearizable`, { timeout: (LONG ? 180 : 10) * 60_000 }, () => {
  let answered = 0;
  for (let seed = 1; seed <= HISTORIES; seed++) {
    const outcome = simulateHistory(seed, 'read-index');
    expect(outcome.verdict, `seed ${seed}`).toBe('linearizable');
    answered += outcome.answered;
  }
  expect(answered).toBeGreaterThan(200 * HISTORIES);
});

if (LONG)
  it('detects leaders that serve reads without confirming their leadership', () => {
    for (let seed = 1; seed <= HISTORIES; seed++) {
      if (simulateHistory(seed, 'local').verdict.includes('is not linearizable')) return;
    }
    expect.unreachable();
  });
