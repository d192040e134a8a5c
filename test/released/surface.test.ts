/** The part of the released surface that needs no running agent: commands, codes, metrics, and the library's types. */
import { execFile } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { describe, expect, test } from 'vitest';
import { METRICS } from '../../src/agent/monitoring/metric-definitions.ts';
import { environmentName } from '../../src/cli/options.ts';
import { cli } from '../support/cli-harness.ts';
import { RELEASES, releasePath } from '../support/releases/releases.ts';
import { temporaryDirectory } from '../support/temporary-directory.ts';
import { codesOf, withCatalogue } from './codes.ts';
import { readCommands } from './commands.ts';
import { publicDeclarations } from './declarations.ts';
import { lacking, releasedText } from './surface.ts';

const root = fileURLToPath(new URL('../../', import.meta.url));

const commands = await readCommands(async (words) => (await cli([...words, '--help'])).stdout);
const codes = withCatalogue(codesOf(join(root, 'src/main.ts')));

describe.each(RELEASES)('this build keeps from %s', (release) => {
  test('every command with its arguments and options, each also as an environment variable', () => {
    const options = Object.values(commands).flatMap((command) => Object.keys(command.options));
    const names = [...new Set(options)].filter((name) => name !== 'help' && name !== 'version').sort();
    const variables = Object.fromEntries(names.map((name) => [`--${name}`, environmentName(name)]));
    expect(lacking(release, 'commands', 'Commands and what they take', { variables, commands })).toEqual([]);
  });

  test('every error, problem and finding code, with its exit code or severity', () => {
    expect(lacking(release, 'codes', 'Codes of errors, problems and findings', { codes })).toEqual([]);
  });

  test('every metric with its kind and labels', () => {
    const metrics = Object.values(METRICS).map(({ name, kind, labels }) => [name, { kind, labels }]);
    expect(lacking(release, 'metrics', 'Metrics', { metrics: Object.fromEntries(metrics) })).toEqual([]);
  });

  test.each([
    ['tsflannel/raft', 'raft', 'dist/raft/index.d.ts'],
    ['tsflannel/raft/sim', 'sim', 'dist/raft/sim/index.d.ts'],
  ])('every export of %s', (library, name, entry) => {
    const today = publicDeclarations(join(root, entry));
    const withHeading = (about: string): string => `/** ${about} */\n${today}`;
    const names = exportsOf(releasedText(release, `${name}.d.ts`, withHeading, `Types of ${library}`));
    expect(names.length).toBeGreaterThan(10);
    expect(names.filter((one) => !exportsOf(today).includes(one))).toEqual([]);
  });

  test('the types that a program was compiled against', { timeout: 120_000 }, async () => {
    const directory = temporaryDirectory();
    const compilerOptions = {
      target: 'ESNext',
      lib: ['ESNext'],
      module: 'nodenext',
      types: ['node'],
      typeRoots: [join(root, 'node_modules/@types')],
      paths: { 'released/*': [releasePath(release, '*.d.ts')] },
      strict: true,
      noEmit: true,
    };
    const files = [join(root, 'test/released/library.ts')];
    writeFileSync(join(directory, 'tsconfig.json'), JSON.stringify({ compilerOptions, files }));
    const run = promisify(execFile)(join(root, 'node_modules/.bin/tsc'), ['-p', directory]);
    expect(await run.catch((error: unknown) => String(Object(error).stdout))).toEqual({
      stdout: '',
      stderr: '',
    });
  });
});

function exportsOf(declarations: string): readonly string[] {
  return /^export \{([^}]*)\}/m.exec(declarations)?.[1]?.match(/\w+(?=\s*(,|$))/g) ?? [];
}
