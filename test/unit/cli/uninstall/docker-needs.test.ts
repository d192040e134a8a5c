import { expect, test } from 'vitest';
import { dropInObstacles } from '../../../../src/cli/uninstall/docker-needs.ts';
import { dropIn } from '../../../../src/runtime/startup/drop-in.ts';
import { SHIPPED_DROP_IN } from '../../../support/first-release.ts';

const subnetFile = '/run/flannel/subnet.env';
const service = (lines: string): string => `[Service]\n${lines}\n`;
const WITH_MTU = service('ExecStart=\nExecStart=dockerd --mtu=$' + '{FLANNEL_MTU}');

function obstaclesOf(texts: readonly string[], keptVariables: readonly string[] = []): readonly string[] {
  const files = [service('ExecStart=dockerd'), ...texts].map((text, i) => ({ path: `${i}.conf`, text }));
  return dropInObstacles(files, { files: [subnetFile], keptVariables }).map(({ text }) => text);
}

test.each([
  [service(`EnvironmentFile=${subnetFile}`), subnetFile],
  [service(`EnvironmentFile=/var${subnetFile}`), subnetFile],
  [service(`ExecStartPre=/bin/sh -c '. ${subnetFile}'`), subnetFile],
  [`[Unit]\nConditionPathExists=${subnetFile}\n`, subnetFile],
  [service('ExecStartPre=tsflannel status --wait lease'), 'the program'],
  [service('ExecStartPre=+/usr/local/bin/tsflannel status'), 'the program'],
  [service("ExecStart=\nExecStart=/bin/sh -c 'exec dockerd $$(tsflannel docker-opts)'"), 'the program'],
  ['[Unit]\nRequires=containerd.service tsflannel.service\n', 'tsflannel.service'],
  ['[Unit]\nPartOf=tsflannel.service\n', 'tsflannel.service'],
  [WITH_MTU, 'FLANNEL_MTU'],
])('%j is an obstacle', (text, need) => {
  expect(obstaclesOf([text])).toEqual([expect.stringContaining(`1.conf makes Docker depend on ${need}`)]);
});

test.each([
  service(`EnvironmentFile=-${subnetFile}`),
  service(`# EnvironmentFile=${subnetFile}`),
  service('ExecStartPre=-tsflannel status'),
  service('ExecStartPre=/usr/bin/mkdir -p /var/log/tsflannel /srv/tsflannel-old'),
  service('ExecStop=tsflannel member drain'),
  service('ExecStart=\nExecStart=dockerd $FLANNEL_DOCKER_OPTS'),
  '[Unit]\nAfter=tsflannel.service\nWants=tsflannel.service\n',
])('%j is none', (text) => {
  expect(obstaclesOf([text])).toEqual([]);
});

test('an edited drop-in is an obstacle only if it is that of the first release', () => {
  const current = dropIn('dockerd --debug', { dataDir: '/var/lib/tsflannel', subnetFile });
  expect(obstaclesOf([`${current}# edited\n`])).toEqual([]);
  expect(obstaclesOf([`${SHIPPED_DROP_IN}# edited\n`])).toHaveLength(1);
});

test('a setting that a later file discards is no obstacle', () => {
  expect(obstaclesOf([WITH_MTU, service('ExecStart=\nExecStart=dockerd')])).toEqual([]);
});

test('a variable that another file goes on setting is no obstacle', () => {
  expect(obstaclesOf([WITH_MTU], ['FLANNEL_MTU'])).toEqual([]);
});
