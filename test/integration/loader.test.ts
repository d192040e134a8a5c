/** The built executable, with a small program in place of the bundle. */
import { execFileSync, spawnSync } from 'node:child_process';
import {
  copyFileSync,
  mkdirSync,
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
import { nodeDirectory } from '../../src/cluster/state/leases/node-record.ts';
import { EXIT } from '../../src/lib/errors.ts';
import { executable } from '../support/lab/agent.ts';

const QUICK_COMMANDS = ['status', 'ps', 'names'];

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
  mkdirSync(path('quick'));
  for (const name of QUICK_COMMANDS)
    writeFileSync(path('quick', `${name}.cjs`), `process.stdout.write('quick ${name}')`);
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
  run('members');
  expect(statSync(fullCache()).size).toBe(0);
  run('--json', 'join');
  expect(readFileSync(fullCache(), 'latin1')).toContain('early');
});

test('status, ps and names run from bundles of their own, but not as an argument of another command', () => {
  expect([run('status'), run('ps'), run('names', 'agent')]).toEqual([
    'quick status',
    'quick ps',
    'quick names',
  ]);
  expect(run('why', 'status')).toBe('early');
});

test('any first command fills the caches of the small bundles, and only its owner may write the caches', () => {
  execFileSync('sh', ['-c', 'umask 0; exec "$@"', 'sh', process.execPath, path('main.mjs'), 'version']);
  expect(readFileSync(`${fullCache()}-ps`, 'latin1')).toContain('quick ps');
  const files = readdirSync(path('compile-cache')).map((name) => path('compile-cache', name));
  const modes = [path('compile-cache'), ...files].map((each) => statSync(each).mode & 0o777);
  expect(modes).toEqual([0o755, ...Array(5).fill(0o644)]);
});

test.each(QUICK_COMMANDS)(
  '%s explains a stopped agent by itself, and in Kubernetes by the whole program',
  (name) => {
    const stderrOf = (): string => {
      const words = [executable(), name, '--run-dir', directory, '--data-dir', path('data')];
      const { status, stderr } = spawnSync(process.execPath, words, { encoding: 'utf8' });
      expect(status).toBe(EXIT.noAgent);
      return stderr;
    };
    expect(stderrOf()).toContain('This host is not in a cluster');
    mkdirSync(nodeDirectory(directory));
    expect(stderrOf().match(/kubectl get pods/g)).toHaveLength(1);
  },
);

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
  expect([run(), run('status')]).toEqual(['early', 'quick status']);
});

test('the bundle is ASCII: one other character doubles the memory that V8 needs for its text', () => {
  expect(
    /.{20}\P{ASCII}/u.exec(readFileSync(join(executable(), '../program.cjs'), 'utf8'))?.[0],
  ).toBeUndefined();
});
