/**
 * Every entry point explains a Node that is too old. Such a Node is imitated by removing what it lacks; the long run of
 * test/docker/packages installs the oldest real Nodes that are supported.
 */
import { spawnSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { executable } from '../support/lab/agent.ts';
import { repository } from '../support/repository.ts';
import { temporaryDirectory } from '../support/temporary-directory.ts';

const NODE_22_2 = 'delete process.getBuiltinModule;';
const NODE_18 = `${NODE_22_2} delete require('node:zlib').crc32;`;

const engines = (path: string): string =>
  JSON.parse(readFileSync(join(repository, path), 'utf8')).engines.node;

function runOn(imitation: string, [command = '', ...args]: readonly string[]) {
  const preload = join(temporaryDirectory(), 'imitation.cjs');
  writeFileSync(preload, imitation);
  const env = { ...process.env, NODE_OPTIONS: `--require ${preload}` };
  return spawnSync(command, args, { cwd: repository, env, encoding: 'utf8' });
}

const importing = (name: string): readonly string[] => [
  process.execPath,
  '--input-type=module',
  '-e',
  `import '${name}'`,
];

test.each([
  ['the executable', [process.execPath, executable(), 'version']],
  ['tsflannel/raft', importing('tsflannel/raft')],
  ['tsflannel/raft/sim', importing('tsflannel/raft/sim')],
  ['deploy/build/check-node.sh', ['deploy/build/check-node.sh']],
])('%s runs on Node 22.2, and on Node 18 names the version found and those of `engines`', (_, argv) => {
  expect(runOn(NODE_22_2, argv)).toMatchObject({ status: 0, stderr: '' });
  const { status, stderr } = runOn(NODE_18, argv);
  const [first, second] = engines('package.json').match(/\d+\.\d+/g) ?? [];
  expect(status).toBe(1);
  expect(stderr).toMatch(
    new RegExp(`Node ${process.version} .*too old.* Node ${first} .* ${second} or later`),
  );
  expect(stderr).not.toMatch(/TypeError|SyntaxError/);
});

test('the library supports the same Node versions as the program', () => {
  expect(engines('raft/package.json')).toBe(engines('package.json'));
});
