import { join } from 'node:path';
import { expect, test } from 'vitest';
import { readConfiguredBip } from '../../../../src/runtime/startup/configured-bip.ts';
import { DockerUnit } from '../../../../src/runtime/startup/docker-unit.ts';
import { dropIn } from '../../../../src/runtime/startup/drop-in.ts';
import { FileTree } from '../../../support/file-tree.ts';

const UNIT = 'lib/systemd/system/docker.service';
const BY_HAND = 'etc/systemd/system/docker.service.d/10-machine.conf';
const GENERATED = 'etc/systemd/system/docker.service.d/tsflannel.conf';
const DEFAULTS = 'etc/default/docker';
const DAEMON_JSON = 'etc/docker/daemon.json';

const PACKAGE = {
  [UNIT]: '[Service]\nEnvironmentFile=-/etc/default/docker\nExecStart=dockerd $DOCKER_OPTS\n',
};
const SUBNET_ENV = { 'run/flannel/subnet.env': 'FLANNEL_SUBNET=10.5.1.1/24\nFLANNEL_MTU=1500\n' };
const generated = dropIn('dockerd', { dataDir: '/data', subnetFile: '/run/flannel/subnet.env' });

function service(...lines: string[]): Record<string, string> {
  return { [BY_HAND]: ['[Service]', ...lines, ''].join('\n') };
}

async function bipWith(files: Record<string, string>) {
  const { root } = new FileTree({ ...PACKAGE, ...files });
  return { root, bip: await readConfiguredBip(new DockerUnit(root)) };
}

test.each([
  ['an edited command', service('ExecStart=', 'ExecStart=dockerd --bip=10.5.1.1/24 --mtu=1450'), BY_HAND],
  ['a continued line', service('ExecStart=', 'ExecStart=dockerd \\', '  --bip "10.5.1.1/24"'), BY_HAND],
  [
    'a variable of subnet.env',
    {
      ...SUBNET_ENV,
      ...service(
        'EnvironmentFile=/run/flannel/subnet.env',
        'ExecStart=',
        `ExecStart=dockerd --bip=$\{FLANNEL_SUBNET}`,
      ),
    },
    BY_HAND,
  ],
  ['the generated drop-in', { ...SUBNET_ENV, [GENERATED]: generated }, GENERATED],
  ["Debian's DOCKER_OPTS", { [DEFAULTS]: 'DOCKER_OPTS="--debug --bip=10.5.1.1/24"\n' }, DEFAULTS],
  ['a quoted assignment', service('Environment=A=b "DOCKER_OPTS=--debug --bip=10.5.1.1/24"'), BY_HAND],
  ['a quoted value', service("Environment=DOCKER_OPTS='--debug --bip=10.5.1.1/24'"), BY_HAND],
  ['daemon.json', { [DAEMON_JSON]: '{ "bip" : "10.5.1.1/24" }' }, DAEMON_JSON],
])('--bip is found in %s, with the file to edit', async (_, files, file) => {
  const { root, bip } = await bipWith(files);
  expect(bip).toEqual({ subnet: '10.5.1.0/24', file: join(root, file) });
});

test.each([
  ['it is commented out', { [DEFAULTS]: '#DOCKER_OPTS="--bip=10.5.1.1/24"\n' }],
  ['the command does not use its variable', { [DEFAULTS]: 'OLD_OPTS="--bip=10.5.1.1/24"\n' }],
  [
    'its file was discarded',
    { [DEFAULTS]: 'DOCKER_OPTS=--bip=10.5.1.1/24\n', ...service('EnvironmentFile=') },
  ],
  ['the generated drop-in has no subnet.env', { [GENERATED]: generated }],
  [
    'a later drop-in replaces the command',
    {
      ...service('ExecStart=', 'ExecStart=dockerd --bip=10.5.1.1/24'),
      'etc/systemd/system/docker.service.d/20-later.conf': '[Service]\nExecStart=\nExecStart=dockerd\n',
    },
  ],
  ['a file is too large to read', { [DEFAULTS]: '#'.repeat(1 << 20) }],
])('no --bip is reported if %s', async (_, files) => {
  expect((await bipWith(files)).bip).toBeNull();
});
