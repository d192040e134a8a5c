/**
 * The program and the build explain a Node that is too old. Such a Node is imitated by its version; the long run of
 * test/docker/packages installs the oldest real Node that is supported.
 */
import { spawnSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { executable } from '../support/lab/agent.ts';
import { repository } from '../support/repository.ts';
import { temporaryDirectory } from '../support/temporary-directory.ts';

const engines = (path: string): string =>
  JSON.parse(readFileSync(join(repository, path), 'utf8')).engines.node;

function runOn(version: string, [command = '', ...args]: readonly string[]) {
  const preload = join(temporaryDirectory(), 'imitation.cjs');
  writeFileSync(preload, `Object.defineProperty(process.versions, 'node', { value: '${version}' });`);
  const env = { ...process.env, NODE_OPTIONS: `--require ${preload}` };
  return spawnSync(command, args, { cwd: repository, env, encoding: 'utf8' });
}

test.each([
  ['the executable', [process.execPath, executable(), 'version']],
  ['deploy/build/check-node.sh', ['deploy/build/check-node.sh']],
])('%s runs on the oldest Node of `engines`, and names it on the one before', (_, argv) => {
  const oldest = Number(/\d+/.exec(engines('package.json'))?.[0]);
  expect(runOn(`${oldest}.0.0`, argv)).toMatchObject({ status: 0, stderr: '' });
  const { status, stderr } = runOn(`${oldest - 1}.9.0`, argv);
  expect(status).toBe(1);
  expect(stderr).toMatch(new RegExp(`^Node ${process.version} .*too old.* Node ${oldest} or later\\.\n$`));
});

test('the library supports the same Node versions as the program', () => {
  expect(engines('raft/package.json')).toBe(engines('package.json'));
});
