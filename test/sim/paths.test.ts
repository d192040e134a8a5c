/**
 * The selection of paths in simulated worlds: loss, blackholes in one or both directions, flaps, restarts, route lookups that
 * change, small MTUs and idle peers. A peer is never on a dead path for more than three seconds while the other one is
 * alive, and returns at most once a minute. Planted mistakes show that the checks find what they should.
 */
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { describe, expect, test } from 'vitest';
import type { PathSums } from './path-main.ts';
import { PATH_MISTAKES } from './path-mistakes.ts';

/** The seeds from here on were not used while the selection was written. */
const FIRST_SEED = 7_000_001;
const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const SEEDS = IS_LONG ? 10_000 : 100;
const FLEET_SEEDS = 8;
const PROCESSES = IS_LONG ? 2 : 1;
const MISTAKES = IS_LONG ? PATH_MISTAKES : PATH_MISTAKES.slice(0, 1);
const MISTAKE_SEEDS = 150;

const program = fileURLToPath(new URL('../../dist/test/sim/path-main.js', import.meta.url));

async function run(...words: readonly (string | number)[]): Promise<readonly string[]> {
  const { stdout } = await promisify(execFile)(process.execPath, [program, ...words.map(String)]);
  return stdout.trim().split('\n');
}

test('path selection violates no invariant for any seed', async () => {
  const share = SEEDS / PROCESSES;
  const parts = await Promise.all(
    Array.from({ length: PROCESSES }, (_, part) => run(FIRST_SEED + part * share, share)),
  );
  const sums = parts.map((lines): PathSums => JSON.parse(lines.at(-1) ?? ''));
  expect(parts.flatMap((lines) => lines.slice(0, -1))).toEqual([]);
  // Something happened in them, and hardly a path was left for nothing.
  const total = (key: keyof PathSums): number => sums.reduce((sum, part) => sum + part[key], 0);
  expect(total('leaves')).toBeGreaterThan(SEEDS);
  expect(total('returns')).toBeGreaterThan(SEEDS);
  expect(total('falseLeaves')).toBeLessThan(SEEDS / 100);
});

if (IS_LONG)
  test('path selection violates no invariant with 500 mostly idle peers', async () => {
    expect((await run(FIRST_SEED, FLEET_SEEDS, 'fleet')).slice(0, -1)).toEqual([]);
  });

describe('the path simulation detects an injected bug', () => {
  test.each(MISTAKES)('$name', async ({ name }) => {
    const lines = await run(1, MISTAKE_SEEDS, name);
    expect(lines.length).toBe(2);
  });
});
