/** The README's demo, as it is built: exit codes, last lines, and what it leaves. */

import { fileURLToPath } from 'node:url';
import { describe, expect, test } from 'vitest';
import { type RunResult, run, tryRun } from '../../support/command.ts';
import { becomes } from '../../support/eventually.ts';

const script = fileURLToPath(new URL('../../../dist/test/lab/demo/demo.js', import.meta.url));

/** Runs the demo with these `words`, inside the command `wrapper`. */
const demo = (wrapper: readonly string[] = [], words: readonly string[] = []): Promise<RunResult> =>
  tryRun([...wrapper, process.execPath, script, ...words], { timeoutMs: 170_000 });

/** The namespaces that still exist of the demo that printed `stdout`. */
async function namespacesOf(stdout: string): Promise<readonly string[]> {
  const [, prefix = ''] = /network namespace (\S+)-a$/m.exec(stdout) ?? [];
  expect(prefix).not.toBe('');
  return (await run(['ip', 'netns', 'list'])).split('\n').filter((line) => line.startsWith(`${prefix}-`));
}

const lastLine = (text: string): string => text.trimEnd().split('\n').at(-1) ?? '';

describe('the demo', () => {
  test('shows all Docker containers reaching each other, and cleans up', async () => {
    const { code, stdout } = await demo();
    expect([code, stdout]).toEqual([0, expect.stringContaining('of a Docker engine')]);
    expect(stdout).toMatch(/PING box-b \(10\.5\.\d+\.\d+\)/);
    expect(stdout).toMatch(/staging-db .* reached as "db"\n +production-db .* isolated/);
    expect(lastLine(stdout)).toContain('Every container reached every other');
    expect(await namespacesOf(stdout)).toEqual([]);
  });

  if (process.env['TSFLANNEL_TEST_LONG'] === '1')
    test('exits 3 if Docker is unavailable, and says so in the last line', async () => {
      // Hides dockerd in a mount namespace of its own.
      const hide = 'mount --bind /dev/null "$(command -v dockerd)" && exec "$@"';
      const { code, stdout } = await demo(['unshare', '--mount', 'sh', '-c', hide, 'sh']);
      expect([code, lastLine(stdout)]).toEqual([3, 'NOT SHOWN: Docker']);
    });

  if (process.env['TSFLANNEL_TEST_LONG'] === '1')
    test('uses plain namespaces with --no-docker, and keeps the hosts and prints instructions with --keep', async () => {
      const { code, stdout } = await demo([], ['--keep', '--no-docker']);
      expect([code, stdout]).toEqual([0, expect.not.stringContaining('of a Docker engine')]);
      const [, enter = '', directory = ''] = /((\/\S+)\/enter) a tsflannel status/.exec(stdout) ?? [];
      try {
        await becomes('the status of d', () => tryRun([enter, 'd', 'tsflannel', 'status', '--json']), {
          code: 0,
          stdout: /"health": ?"healthy"/,
        });
      } finally {
        await run([`${directory}/remove`]);
      }
      expect(await namespacesOf(stdout)).toEqual([]);
    });
});
