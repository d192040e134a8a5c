/** The flags are V8's own, and may change with Node, so a real process shows their effect. */
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { transformSync } from 'esbuild';
import { expect, test } from 'vitest';
import { youngGrowthFactor } from '../../../../src/lib/program/v8-memory.ts';

/** Replaces the items of a small list again and again, and prints the largest size that the young generation had. */
const STEADY_WORK = `
  const v8 = await import('node:v8');
  const { setImmediate } = await import('node:timers/promises');
  const list = [];
  let largest = 0;
  for (let turn = 0; turn < 300; turn++) {
    for (let item = 0; item < 200; item++) list[(turn % 10) * 200 + item] = new Array(200).fill(item);
    const young = v8.getHeapSpaceStatistics().find((space) => space.space_name === 'new_space');
    largest = Math.max(largest, young.space_size);
    await setImmediate();
  }
  console.log(largest);`;

function youngBytesAfter(preparation: string): number {
  const script = `${preparation};${STEADY_WORK}`;
  const { stdout, stderr } = spawnSync(process.execPath, ['--input-type=module', '--eval', script], {
    encoding: 'utf8',
  });
  // V8 complains here about a flag that it does not know.
  expect(stderr).toBe('');
  return Number.parseInt(stdout, 10);
}

test('steady work on little data does not inflate the young generation', () => {
  const source = readFileSync(new URL('../../../../src/lib/program/v8-memory.ts', import.meta.url), 'utf8');
  const limited = youngBytesAfter(`${transformSync(source, { loader: 'ts' }).code}; limitV8Memory()`);
  expect(limited).toBeLessThan(0.75 * youngBytesAfter(''));
});

const space = (space_name: string, usedMb: number, availableMb = 0) => ({
  space_name,
  space_used_size: usedMb << 20,
  space_available_size: availableMb << 20,
});

test.each([
  ['stays beside a small old generation', [space('new_space', 1, 7), space('old_space', 20, 100)], 1],
  ['grows beside a large one', [space('new_space', 1, 7), space('old_space', 100)], 2],
  ['grows again after V8 has shrunk it', [space('new_space', 0, 1), space('old_space', 20)], 2],
  ['is left to V8 if its space has another name', [space('young', 1, 7), space('old_space', 20)], 2],
])('the young generation %s', (_, spaces, factor) => {
  expect(youngGrowthFactor(spaces)).toBe(factor);
});
