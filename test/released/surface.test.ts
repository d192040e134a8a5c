/** The part of the released surface that needs no running agent: commands, codes, metrics, and the library's types. */
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { describe, expect, test } from 'vitest';
import { environmentName } from '../../src/cli/options.ts';
import { METRICS } from '../../src/observe/metric-definitions.ts';
import { cli } from '../unit/cli/harness.ts';
import { codesOf } from './codes.ts';
import { readCommands } from './commands.ts';
import { publicDeclarations } from './declarations.ts';
import { lacking, releasedText } from './surface.ts';

const root = fileURLToPath(new URL('../../', import.meta.url));

test('every command with its arguments and options, each also as an environment variable', async () => {
  const commands = await readCommands(async (words) => (await cli([...words, '--help'])).stdout);
  const options = Object.values(commands).flatMap((command) => Object.keys(command.options));
  const names = [...new Set(options)].filter((name) => name !== 'help' && name !== 'version').sort();
  const variables = Object.fromEntries(names.map((name) => [`--${name}`, environmentName(name)]));
  expect(lacking('commands', 'Commands and what they take', { variables, commands })).toEqual([]);
});

/** Released refusals that are gone. They occurred only in clusters founded before the release, so no user has met them. */
const UNREACHABLE = [
  '.codes.feature-level[0]: "1", now "2"', // "2" is still given
  '.codes.no-history: ["1"], now undefined',
];

test('every code of a refusal, problem or finding, with its exit code or severity', () => {
  const codes = codesOf(join(root, 'src/main.ts'));
  const gone = lacking('codes', 'Codes of refusals, problems and findings', { codes });
  expect(gone.filter((one) => !UNREACHABLE.includes(one))).toEqual([]);
});

test('every metric with its kind and labels', () => {
  const metrics = Object.values(METRICS).map(({ name, kind, labels }) => [name, { kind, labels }]);
  expect(lacking('metrics', 'Metrics', { metrics: Object.fromEntries(metrics) })).toEqual([]);
});

describe('the library', () => {
  test.each([
    ['tsflannel/raft', 'raft', 'dist/raft/index.d.ts'],
    ['tsflannel/raft/sim', 'sim', 'dist/raft/sim/index.d.ts'],
  ])('%s exports every name', (library, name, entry) => {
    const today = publicDeclarations(join(root, entry));
    const released = releasedText(
      `${name}.d.ts`,
      (about) => `/** ${about} */\n${today}`,
      `Types of ${library}`,
    );
    const names = exportsOf(released);
    expect(names.length).toBeGreaterThan(10);
    expect(names.filter((one) => !exportsOf(today).includes(one))).toEqual([]);
  });

  test('is used by a program that was written against the release', { timeout: 120_000 }, async () => {
    const tsc = join(root, 'node_modules/.bin/tsc');
    const run = promisify(execFile)(tsc, ['-p', 'test/released'], { cwd: root });
    const { stdout } = await run.catch((error: { readonly stdout: string }) => error);
    expect(stdout).toBe('');
  });
});

function exportsOf(declarations: string): readonly string[] {
  return /^export \{([^}]*)\}/m.exec(declarations)?.[1]?.match(/\w+/g) ?? [];
}
