/** The built executable, with a small program in place of the bundle. */
import { execFileSync } from 'node:child_process';
import {
  copyFileSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { executable } from '../support/lab/agent.ts';

let directory: string;
const path = (...names: string[]) => join(directory, ...names);
const install = (word: string) => writeFileSync(path('program.cjs'), `process.stdout.write('${word}')`);
const run = (...words: string[]) =>
  execFileSync(process.execPath, [path('main.mjs'), ...words], { encoding: 'utf8' });
const fullCache = () => path('compile-cache', readdirSync(path('compile-cache')).sort()[0] ?? '');
const cacheFile = () => `${fullCache()}-lazy`;

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'tsflannel-loader-'));
  copyFileSync(executable(), path('main.mjs'));
  install('early');
});
afterEach(() => rmSync(directory, { recursive: true }));

test('the first run writes the code cache, and later runs only read it', () => {
  expect(run()).toBe('early');
  const { mtimeMs } = statSync(cacheFile());
  expect(run()).toBe('early');
  expect(statSync(cacheFile()).mtimeMs).toBe(mtimeMs);
});

test.each(['version', 'agent'])(
  "%s fills both caches, and only the agent's has every function",
  (command) => {
    writeFileSync(path('program.cjs'), "globalThis.unused = function () { return 'inner text'; };");
    run(command);
    expect(readFileSync(fullCache(), 'latin1')).toContain('inner text');
    expect(readFileSync(cacheFile(), 'latin1')).not.toContain('inner text');
  },
);

test('only commands that run the agent read the cache of every function', () => {
  run();
  writeFileSync(fullCache(), '');
  run('status');
  expect(statSync(fullCache()).size).toBe(0);
  run('--json', 'join');
  expect(readFileSync(fullCache(), 'latin1')).toContain('early');
});

test('an upgraded program is not run from the old code cache, even if its size is unchanged', () => {
  run();
  install('later');
  expect(run()).toBe('later');
});

test.each([
  ['changed', (text: string) => text.replace('early', 'wrong')],
  ['truncated', (text: string) => text.slice(0, 100)],
  ['emptied', () => ''],
])('a code cache that was %s is replaced', (_, damage) => {
  run();
  writeFileSync(cacheFile(), damage(readFileSync(cacheFile(), 'latin1')), 'latin1');
  expect(run()).toBe('early');
  expect(readFileSync(cacheFile(), 'latin1')).toContain('early');
});

test('the program runs even if the code cache cannot be written', () => {
  writeFileSync(path('compile-cache'), 'not a folder');
  expect(run()).toBe('early');
});

test('the bundle is ASCII: one other character doubles the memory that V8 needs for its text', () => {
  expect(
    /.{20}\P{ASCII}/u.exec(readFileSync(join(executable(), '../program.cjs'), 'utf8'))?.[0],
  ).toBeUndefined();
});
