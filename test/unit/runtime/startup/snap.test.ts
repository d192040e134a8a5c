import { expect, test } from 'vitest';
import { examplesOf, inTermsOf, PROBLEM_CODES } from '../../../../src/api/problems/catalogue.ts';
import { dropInText } from '../../../../src/cli/docker/docker-apply.ts';
import { engineSocket } from '../../../../src/runtime/engine/engine-socket.ts';
import { DOCKER_SNAP, runtimeOf } from '../../../../src/runtime/runtimes.ts';
import { DockerUnit } from '../../../../src/runtime/startup/docker-unit.ts';
import { userErrorOf } from '../../../support/fakes/fake-agent.ts';
import { FileTree } from '../../../support/file-tree.ts';

const INSTALLED = {
  'etc/systemd/system/snap.docker.dockerd.service': '[Service]\nExecStart=/usr/bin/snap run docker.dockerd\n',
};
const RUNNING = { 'run/snap.docker/docker.pid': '7' };
const PACKAGE = { 'usr/bin/dockerd': '' };

test.each([
  ['a stopped snap', INSTALLED, 'snap.docker.dockerd.service'],
  [
    'a running snap beside a package',
    { ...INSTALLED, ...RUNNING, ...PACKAGE },
    'snap.docker.dockerd.service',
  ],
  ['a stopped snap beside a package', { ...INSTALLED, ...PACKAGE }, 'docker.service'],
])("Docker's unit on a host with %s", (_, files, unit) => {
  const { root } = new FileTree(files);
  expect([runtimeOf(engineSocket({}, root)).bootUnit, new DockerUnit(root).name]).toEqual([unit, unit]);
});

test("the snap's own daemon.json is read", async () => {
  const files = { 'etc/docker/daemon.json': 'ignored', 'var/snap/docker/current/config/daemon.json': '{}' };
  expect(await new DockerUnit(new FileTree({ ...INSTALLED, ...files }).root).readDaemonJson()).toBe('{}');
});

test('the drop-in for docker0 is refused for the snap, with the alternatives', async () => {
  const unit = new DockerUnit(new FileTree(INSTALLED).root);
  expect(await userErrorOf(dropInText({ dataDir: '/d', subnetFile: '/s' }, unit))).toMatchObject({
    text: expect.stringContaining('snap'),
    fix: expect.stringContaining('/var/snap/docker/current/config/daemon.json'),
  });
});

test.each(PROBLEM_CODES)('%s names no file or unit of the Docker package to a user of the snap', (code) => {
  for (const { text, fix } of examplesOf(code).map((found) => inTermsOf(DOCKER_SNAP, found)))
    expect(`${text} ${fix}`).not.toMatch(/\/etc\/docker\/|(systemctl [a-z -]+|journalctl -u) docker\b/);
});
