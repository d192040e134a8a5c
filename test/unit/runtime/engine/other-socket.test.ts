import { symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { DEFAULT_SOCKET } from '../../../../src/runtime/engine/engine-socket.ts';
import { otherSocketProblems } from '../../../../src/runtime/engine/other-socket.ts';
import { FileTree } from '../../../support/file-tree.ts';

const HOSTS = '{"hosts": ["tcp://127.0.0.1:2375", "unix:///run/other.sock"]}';
const SET_OTHER = 'DOCKER_HOST=unix:///run/other.sock ';

function hostWith(command: string, files: Record<string, string> = {}): string {
  const process = { 'proc/7/comm': 'dockerd\n', 'proc/7/cmdline': command.replaceAll(' ', '\0') };
  return new FileTree({ ...process, ...files }).root;
}

async function adviceFor(root: string, path = DEFAULT_SOCKET): Promise<string | undefined> {
  return (await otherSocketProblems({ path }, root))[0]?.fix;
}

test.each([
  ['dockerd -H unix:///run/other.sock', {}, SET_OTHER],
  ['dockerd --host=unix:///var/run/other.sock', {}, SET_OTHER],
  ['dockerd', { 'etc/docker/daemon.json': HOSTS }, SET_OTHER],
  ['dockerd --config-file /srv/docker.json', { 'srv/docker.json': HOSTS }, SET_OTHER],
  ['dockerd -H tcp://127.0.0.1:2375', {}, 'Add unix:///run/docker.sock '],
  ['dockerd -H unix:///run/$(id).sock', {}, 'DOCKER_HOST=unix:///PATH '],
])('names the step for "%s" with %j', async (command, files, step) => {
  expect(await adviceFor(hostWith(command, files))).toContain(step);
});

test.each([
  'dockerd',
  'dockerd -H unix://',
  'dockerd -H unix:///run/other.sock -H unix:///var/run/docker.sock',
])('"%s" has the default socket', async (command) => {
  expect(await adviceFor(hostWith(command))).toBeUndefined();
});

test('a dockerd that has exited listens nowhere', async () => {
  expect(await adviceFor(hostWith('', { 'etc/docker/daemon.json': HOSTS }))).toBeUndefined();
});

test('a link to the socket counts as that socket', async () => {
  const root = hostWith('dockerd -H unix:///run/other.sock', { 'run/other.sock': '' });
  symlinkSync('other.sock', join(root, DEFAULT_SOCKET));
  expect(await adviceFor(root)).toBeUndefined();
});

test('an outdated DOCKER_HOST is reported', async () => {
  expect(await adviceFor(hostWith('dockerd'), '/run/former.sock')).toContain('=unix:///run/docker.sock ');
});
