/** The choice of WireGuard endpoints in simulated clusters behind all kinds of NAT. nat/episodes.ts has the faults and the checks. */
import { expect, test } from 'vitest';
import { compiled } from './compiled.ts';

/** The seeds from here on were not used while the choice was written. */
const FIRST_SEED = 5_000_001;
const SEEDS = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 1_000 : 12;

const { FAULT_NAMES, runSeed } = compiled<typeof import('./nat/episodes.ts')>('test/sim/nat/episodes.ts');

test('every pair of hosts recovers from each fault in time, and ends on its best endpoint', {
  timeout: SEEDS * 10_000,
}, () => {
  const outcomes = Array.from({ length: SEEDS }, (_, place) => runSeed(FIRST_SEED + place));
  expect(outcomes.flatMap(({ failure }) => failure ?? [])).toEqual([]);
  expect(FAULT_NAMES.filter((name) => !outcomes.some(({ outagesMs }) => outagesMs.has(name)))).toEqual([]);
});

test('without the handover table, the simulation shows heavy traffic stuck on a relay', () => {
  const seeds = Array.from({ length: 30 }, (_, place) => 1 + place);
  const isStuck = (seed: number): boolean =>
    /heavy traffic.* use relay, not/.test(runSeed(seed, { hasHandover: false }).failure ?? '');
  expect(seeds.some(isStuck)).toBe(true);
});
