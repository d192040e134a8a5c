import { expect, test } from 'vitest';
import { dropInText } from '../../../src/cli/docker/docker-apply.ts';
import { DockerUnit } from '../../../src/runtime/docker-unit.ts';
import { engineSocket } from '../../../src/runtime/engine-socket.ts';
import { runtimeOf } from '../../../src/runtime/runtimes.ts';
import { rewordForSnap } from '../../../src/runtime/snap.ts';
import { FileTree } from '../../support/file-tree.ts';
import { userErrorOf } from '../agent/control/fake-agent.ts';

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

test.each([
  ['"systemctl restart docker"', '"snap restart docker"'],
  ['"systemctl stop docker docker.socket"', '"snap stop docker"'],
  ['"systemctl enable --now docker"', '"snap start --enable docker"'],
  ['"journalctl -u docker"', '"journalctl -u snap.docker.dockerd.service"'],
  ['in /etc/docker/daemon.json', 'in /var/snap/docker/current/config/daemon.json'],
])('the advice %s is reworded for the snap, once', (advice, reworded) => {
  expect([rewordForSnap(advice), rewordForSnap(reworded)]).toEqual([reworded, reworded]);
});
