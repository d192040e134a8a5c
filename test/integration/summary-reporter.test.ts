/** Real Vitest runs of small suites: their summary and exit code, their steps after a failure, and their environment. */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { type RunResult, tryRun } from '../support/command.ts';
import { FileTree } from '../support/file-tree.ts';
import { repository } from '../support/repository.ts';

const SUPPORT = join(repository, 'test/support');
const VITEST = `npx vitest run --reporter ${SUPPORT}/vitest/summary-reporter.ts`;

const CONFIG = `
  import { ProjectOrder } from '${SUPPORT}/vitest/sequencer.ts';
  const shared = { globals: true, isolate: false, runner: '${SUPPORT}/vitest/runner.ts', setupFiles: '${SUPPORT}/vitest/property-seed.ts' };
  const projects = ['unit', 'integration', 'lab'].map((name) => ({ test: { ...shared, name, include: [name + '/*.js'] } }));
  export default { test: { projects, globalSetup: '${SUPPORT}/vitest/environment.ts', sequence: { sequencer: ProjectOrder } } };`;

/** Creates a suite, and returns a function that runs a command line in it. */
function suiteOf(files: Readonly<Record<string, string>>): (line: string) => Promise<RunResult> {
  const { root } = new FileTree({ ...files, 'vitest.config.mjs': CONFIG });
  const npx = `npx() { shift; '${repository}/node_modules/.bin/vitest' "$@"; }`;
  return (line) =>
    tryRun(['env', '-i', `PATH=${process.env['PATH']}`, 'bash', '--norc', '-c', `${npx}; ${line}`], {
      cwd: root,
    });
}

function linesOf({ stdout }: RunResult): string[] {
  return stdout.trimEnd().split('\n');
}

describe('skipped tests', () => {
  const NEED_ROOT = 'Skipped the test files that need root, Docker or a browser: test/lab (2).';
  const slower = (folders: string): string => `Skipped the slower test files: ${folders}.`;

  test.each([
    ['the full run counts every skipped test as failed', '', [], '5 passed, 3 failed'],
    [
      'the quick run accepts only a skip with a reason and without an error',
      'quick',
      [slower('test/integration (2), test/lab (2)')],
      '1 passed, 2 failed, 4 skipped files, 1 skipped test',
    ],
    [
      'the default run names the slower files that it leaves out',
      'default',
      [slower('test/integration (1), test/lab (1)')],
      '3 passed, 2 failed, 2 skipped files, 1 skipped test',
    ],
    [
      'the default run without root tells the slower files from those that need root',
      'unprivileged,default',
      [NEED_ROOT, slower('test/integration (1)')],
      '2 passed, 2 failed, 3 skipped files, 1 skipped test',
    ],
  ])('%s', async (_, selection, skippedFiles, lastLine) => {
    const passes = `test('passes', () => {});`;
    const run = suiteOf({
      'test/unit/skips.test.ts': `
        ${passes}
        test('lacks a program', ({ skip }) => skip('needs fish'));
        test('fails first', ({ skip }) => { expect.soft(1).toBe(2); skip('needs zsh'); });
        test.skip('gives no reason', () => {});`,
      'test/integration/fast.test.ts': passes,
      'test/integration/release/slow.test.ts': passes,
      'test/lab/kernel/fast.test.ts': passes,
      'test/lab/slow.test.ts': passes,
      'test/lab/slowest.long.test.ts': passes,
      'selected.config.mjs': `
        import { currentPlan } from '${SUPPORT}/vitest/run-plan.ts';
        const exclude = currentPlan(process.cwd()).excluded;
        export default { test: { exclude, globals: true, isolate: false, runner: '${SUPPORT}/vitest/runner.ts' } };`,
    });
    const result = await run(`TSFLANNEL_TEST_SELECTION=${selection} ${VITEST} --config selected.config.mjs`);
    const lines = linesOf(result);
    expect([result.code, lines.at(-1)]).toEqual([1, lastLine]);
    expect(lines.filter((line) => line.startsWith('Skipped'))).toEqual(skippedFiles);
    expect(lines).toContain('not run: test/unit/skips.test.ts: lacks a program (needs fish)');
    expect(lines).toContain('failed: test/unit/skips.test.ts: fails first');
  });
});

describe('a failure', () => {
  test('of a step or a hook counts once, and neither the later steps nor their hooks run', async () => {
    const run = suiteOf({
      'lab/steps.js': `
        import { testsAreSteps } from '${SUPPORT}/steps.ts';
        const fail = () => { throw new Error('failed'); };
        const mustNotRun = () => process.stdout.write('a later step ran\\n');
        describe('vpn', () => {
          testsAreSteps();
          test('starts', () => {});
          describe('outage', () => test('stops', fail));
          test('returns', mustNotRun);
          describe('later', () => {
            beforeAll(mustNotRun);
            afterEach(mustNotRun);
            afterAll(mustNotRun);
            test('leaves', mustNotRun);
          });
        });
        describe('setup', () => {
          testsAreSteps();
          describe('hosts', () => { beforeAll(fail); afterAll(fail); test('join', mustNotRun); });
          describe('later', () => { beforeAll(mustNotRun); test('leave', mustNotRun); });
        });
        describe('engines', () => {
          testsAreSteps();
          describe.concurrent('old', () => test('fails', fail));
          describe.concurrent('new', () => {
            beforeAll(({}, suite) => vi.waitUntil(() => suite.suite.tasks[0].result.state === 'fail', 10_000));
            test('passes', () => {});
          });
        });
        describe('teardown', () => { afterAll(fail); test('passes', () => {}); });
        describe('no steps', () => { test('fails', fail); test('passes', () => {}); });`,
    });
    const result = await run(VITEST);
    expect(linesOf(result)).toEqual([
      'failed: lab/steps.js: setup > hosts (outside its tests)',
      '  not run because of it: setup > hosts > join',
      '  not run because of it: setup > later > leave',
      'failed: lab/steps.js: teardown (outside its tests)',
      'failed: lab/steps.js: vpn > outage > stops',
      '  not run because of it: vpn > returns',
      '  not run because of it: vpn > later > leaves',
      'failed: lab/steps.js: engines > old > fails',
      'failed: lab/steps.js: no steps > fails',
      '  To repeat the file: npx vitest run --project lab lab/steps.js',
      '4 passed, 5 failed',
    ]);
    expect(result.code).toBe(1);
  });

  test("comes with a command that repeats its file, with the run's settings and the seed that it drew", async () => {
    const run = suiteOf({
      'lab/title.js': `describe('TSFLANNEL_TEST_SEED=17', () => test('fails', () => expect(1).toBe(2)));`,
      'lab/broken.js': `throw new Error('cannot load');`,
      'lab/unhandled.js': `test('passes', () => { Promise.reject(new Error('late')); return new Promise(setImmediate); });`,
      'unit/property.js': `
        import * as fc from '${repository}/node_modules/fast-check/lib/fast-check.js';
        test('fails', () => fc.assert(fc.property(fc.nat(), () => false)));`,
    });
    const first = await run(
      `TSFLANNEL_TEST_BUILT=1 TSFLANNEL_TEST_LONG=1 TSFLANNEL_TEST_NFT="/it's here" ${VITEST}`,
    );
    const commands = linesOf(first).flatMap((line) => line.split('To repeat the file: ').slice(1));
    const settings = `TSFLANNEL_TEST_LONG=1 TSFLANNEL_TEST_NFT='/it'\\''s here'`;
    expect(linesOf(first).at(-1)).toBe('1 passed, 4 failed');
    expect(commands).toEqual(
      expect.arrayContaining([
        `${settings} TSFLANNEL_TEST_SEED=17 npx vitest run --project lab lab/title.js`,
        `${settings} npx vitest run --project lab lab/broken.js`,
        `${settings} npx vitest run --project lab lab/unhandled.js`,
      ]),
    );

    const command = commands.find((each) => each.endsWith('property.js')) ?? '';
    const [, seed] = /TSFLANNEL_TEST_SEED=(\S+)/.exec(command) ?? [];
    expect((await run(command)).stderr).toContain(`{ seed: ${seed},`);
  });
});

test('a property has a fixed seed in the regular suite', async () => {
  const run = suiteOf({
    'unit/property.js': `
      import * as fc from '${repository}/node_modules/fast-check/lib/fast-check.js';
      test('fails', () => fc.assert(fc.property(fc.nat(), () => false)));`,
  });
  const { stderr } = await run(`${VITEST} --reporter default`);
  expect(stderr).toContain('{ seed: 1,');
});

test("tests get neither the caller's variables, locale, time zone nor umask, but npm gets the proxy", async () => {
  const run = suiteOf({
    'unit/environment.js': `
      import { readdirSync } from 'node:fs';
      test('is neutral', () => {
        const { env } = process;
        expect([env.DOCKER_HOST, env.TSFLANNEL_JSON, env.https_proxy, env.LC_ALL].join('')).toBe('');
        expect([(1234.5).toLocaleString(), new Date(0).getHours(), process.umask()]).toEqual(['1,234.5', 0, 0o022]);
        expect(readdirSync(env.HOME)).toEqual([]);
        expect(env).toMatchObject({ TSFLANNEL_TEST_LONG: '1', npm_config_https_proxy: 'http://127.0.0.1:1' });
      });`,
  });
  const stray = 'DOCKER_HOST=unix:///nonexistent TSFLANNEL_JSON=true https_proxy=http://127.0.0.1:1';
  const result = await run(
    `umask 077; HOME=$PWD LC_ALL=de_DE.UTF-8 TZ=Asia/Tokyo ${stray} TSFLANNEL_TEST_LONG=1 ${VITEST}`,
  );
  expect([result.code, linesOf(result)]).toEqual([0, ['1 passed, 0 failed']]);
});
