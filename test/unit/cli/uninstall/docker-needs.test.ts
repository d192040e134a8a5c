import { expect, test } from 'vitest';
import { dropInObstacles } from '../../../../src/cli/uninstall/docker-needs.ts';
import { dropIn } from '../../../../src/runtime/startup/drop-in.ts';
import { SHIPPED_DROP_IN } from '../../../support/releases/first-release.ts';

const subnetFile = '/run/flannel/subnet.env';
const service = (lines: string): string => `[Service]\n${lines}\n`;
const unit = (lines: string): string => `[Unit]\n${lines}\n`;
const shell = (script: string): string => service(`ExecStartPre=/bin/sh -c "${script}"`);
const WITH_MTU = service('ExecStart=\nExecStart=dockerd --mtu=$' + '{FLANNEL_MTU}');

function obstaclesOf(texts: readonly string[], keptVariables: readonly string[] = []): readonly string[] {
  const files = [service('ExecStart=dockerd'), ...texts].map((text, i) => ({ path: `${i}.conf`, text }));
  const directories = ['/run/flannel', '/var/lib/tsflannel'];
  return dropInObstacles(files, { files: [subnetFile], directories, keptVariables }).map(({ text }) => text);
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
  [service('EnvironmentFile=/run/flannel/*.env'), '/run/flannel/*.env'],
  [service('EnvironmentFile=/run/*/subnet.en[uv]'), '/run/*/subnet.en[uv]'],
  [service('EnvironmentFile=%t/flannel/subnet.env'), subnetFile],
  [service('ReadOnlyPaths=/srv /run/flannel/'), '/run/flannel'],
  [unit('Requires=containerd.service \\\n  tsflannel.service'), 'tsflannel.service'],
  [unit('ConditionFileIsExecutable=/usr/local/bin/tsflannel'), 'the program'],
  [unit('ConditionPathIsDirectory=/run/flannel'), '/run/flannel'],
  [unit('AssertDirectoryNotEmpty=/var/lib/tsflannel/'), '/var/lib/tsflannel'],
  [unit(`ConditionPathExists=|${subnetFile}`), subnetFile],
  [unit('ConditionPathExists=/var/lib/tsflannel/cluster.json'), '/var/lib/tsflannel/cluster.json'],
  [unit(`AssertPathExists=${subnetFile}\nConditionPathExists=`), subnetFile],
  [service('ExecStartPre=/usr/bin/test -e /var/lib/tsflannel/cluster.json'), '/var/lib/tsflannel/'],
  [service('ExecStartPre=/usr/bin/timeout 60 tsflannel status'), 'the program'],
  [service('ExecStartPre=systemctl start tsflannel.service'), 'tsflannel.service'],
  [shell('until tsflannel status; do sleep 1; done || true'), 'the program'],
  [shell('modprobe vxlan || true; tsflannel status'), 'the program'],
  [shell('tsflannel status || exit 1'), 'the program'],
  [shell('exec tsflannel status || true'), 'the program'],
  [service('ExecStartPre=bash -ce "tsflannel status"'), 'the program'],
  [shell(`. ${subnetFile} || true`), subnetFile],
  [service(`ExecStart=\nExecStart=sh -c 'dockerd "$$(tsflannel docker-opts)"'`), 'the program'],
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
  shell('tsflannel status --wait lease || true'),
  shell('tsflannel status >/dev/null 2>&1 || :; sleep 1'),
  shell(`test -e ${subnetFile} && . ${subnetFile} || exit 0`),
  shell('echo waiting for tsflannel'),
  service('ExecStartPost=iptables -I DOCKER-USER -m comment --comment "for tsflannel hosts" -j ACCEPT'),
  service('ExecStartPost=/sbin/iptables -I DOCKER-USER -m comment --comment tsflannel -j ACCEPT'),
  service('ExecStartPre=mkdir -p /run/flannel'),
  service('EnvironmentFile=/etc/docker/*.env'),
  service('ReadOnlyPaths=-/run/flannel'),
  unit(`ConditionPathExists=!${subnetFile}`),
  unit(`ConditionPathExists=|!${subnetFile}`),
  unit(`ConditionPathExists=${subnetFile}\nConditionHost=`),
  unit('ConditionPathIsDirectory=/var/lib/tsflannel-old'),
  unit('# Requires=tsflannel.service'),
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
