/**
 * Tests the simulator: each mistake of mutants.ts is planted in a copy of the library. The simulator must find it, and
 * must find nothing with the same seed in the unchanged library. A miss means that the simulator lacks a fault or a rule.
 *
 * The everyday run plants every 25th mutant, and `seeds.json` has a seed that finds it. If a change of the core makes a seed
 * miss, 500 others are tried, and `vitest -u` records the new one. The long run plants all, and takes fresh seeds.
 */
import { existsSync, readFileSync } from 'node:fs';
import { expect, it } from 'vitest';
import { SEED } from '../../support/seed.ts';
import { runCompiled } from '../compiled.ts';
import type { Catch } from './hunt.ts';
import { MUTANTS, type Mutant } from './mutants.ts';
import { swarmOf } from './swarms.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const FIRST_SEED = LONG ? SEED : 11_000_001;
/** The search ends at the first seed that finds a mutant. The rarest ones can escape 500 fresh seeds. */
const SEEDS = LONG ? 5_000 : 500;
const TIMEOUT_MS = (LONG ? 60 : 10) * 60_000;
/** The mutants are divided into parts, each for one process. The everyday run has only the first part. */
const PARTS = LONG ? 2 : 25;
const PROCESSES = LONG ? PARTS : 1;
const PLANTED = MUTANTS.filter((_, index) => index % PARTS < PROCESSES);

const seedsFile = new URL('./seeds.json', import.meta.url);

async function hunt(part: number): Promise<readonly Catch[]> {
  const known = LONG || !existsSync(seedsFile) ? '' : readFileSync(seedsFile, 'utf8');
  const { stdout } = await runCompiled('test/sim/mutants/hunt.ts', [FIRST_SEED, SEEDS, part, PARTS], known);
  return stdout
    .trim()
    .split('\n')
    .map((line): Catch => JSON.parse(line));
}

it(`every injected bug is detected from seed ${FIRST_SEED} on, and the unmodified code passes`, {
  timeout: TIMEOUT_MS,
}, async () => {
  const parts = await Promise.all(Array.from({ length: PROCESSES }, (_, part) => hunt(part)));
  const catches = parts.flat();
  expect(catches.map(({ name }) => name).toSorted()).toEqual(PLANTED.map(({ name }) => name).toSorted());
  expect(catches.filter(({ seed }) => seed === null)).toEqual([]);
  expect(catches.filter(({ control }) => control !== null)).toEqual([]);
  if (LONG) return;
  const seeds = PLANTED.map(({ name }) => [name, catches.find((one) => one.name === name)?.seed]);
  await expect(`${JSON.stringify(Object.fromEntries(seeds), null, 2)}\n`).toMatchFileSnapshot('seeds.json');
});

it('every mutation matches exactly one location in the compiled library', () => {
  const places = ({ file, find }: Mutant): number =>
    readFileSync(new URL(`../../../dist/raft/${file}`, import.meta.url), 'utf8').split(find).length - 1;
  expect(MUTANTS.filter((mutant) => places(mutant) !== 1).map(({ name }) => name)).toEqual([]);
});

it('there are at least 25 mutations, all distinct', () => {
  expect(MUTANTS.length).toBeGreaterThanOrEqual(25);
  expect(new Set(MUTANTS.map(({ file, find, replace }) => file + find + replace)).size).toBe(MUTANTS.length);
});

it('no swarm has disks that are slower than its election timeout', () => {
  for (const name of new Set(MUTANTS.flatMap(({ swarm }) => swarm ?? [])))
    for (let seed = SEED; seed < SEED + 500; seed++) {
      const { slowSyncMs, cluster } = swarmOf(name, seed);
      expect(slowSyncMs, `${name}, seed ${seed}`).toBeLessThanOrEqual(cluster.options.electionTimeoutMsMax);
    }
});
