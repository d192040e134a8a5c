/** The advice for a docker0 in the subnet of another host, by what Docker's files say of its next start. */
import { expect, test } from 'vitest';
import { docker0MoveAdvice } from '../../../../src/api/problems/docker0-move.ts';
import { DOCKER_TERMS } from '../../../../src/api/problems/runtime-terms.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { DockerUnit } from '../../../../src/runtime/startup/docker-unit.ts';
import { dropIn } from '../../../../src/runtime/startup/drop-in.ts';
import { docker0Move, readNextStart } from '../../../../src/runtime/startup/next-start.ts';
import { FileTree } from '../../../support/file-tree.ts';
import * as sample from '../../../support/samples/kernel.ts';

const DROP_INS = 'etc/systemd/system/docker.service.d';
const PLACES = { dataDir: '/var/lib/tsflannel', subnetFile: '/run/flannel/subnet.env' };
const WITH_DROP_IN = { [`${DROP_INS}/tsflannel.conf`]: dropIn('dockerd', PLACES) };

const override = (command: string): string => `[Service]\nExecStart=\nExecStart=${command}\n`;

async function adviceWith(
  files: Record<string, string>,
  { takesDropIn = true, holder = '' } = {},
): Promise<string> {
  const { root } = new FileTree({
    'lib/systemd/system/docker.service': '[Service]\nExecStart=dockerd\n',
    'run/flannel/subnet.env': 'FLANNEL_SUBNET=10.5.2.1/24\n',
    ...files,
  });
  const next = { ...(await readNextStart(new DockerUnit(root), {})), takesDropIn };
  const interfaces = {
    links: holder === '' ? [] : [sample.link(holder, 5, { kind: 'bridge' })],
    addresses: holder === '' ? [] : [sample.address(holder, '10.5.2.1')],
  };
  const move = docker0Move({ next, subnets: [toCidr('10.5.2.0/24')], interfaces });
  return docker0MoveAdvice(move, DOCKER_TERMS, false);
}

test.each([
  ['the drop-in', WITH_DROP_IN, /^Run "systemctl daemon-reload && systemctl restart docker"/],
  ['no --bip', {}, /^Run "tsflannel docker-opts --format dropin --apply", and then/],
  ['a bip in daemon.json', { 'etc/docker/daemon.json': '{"bip": "10.5.1.1/24"}' }, /^Replace .*daemon\.json/],
  ['a fixed --bip', { [`${DROP_INS}/a.conf`]: override('dockerd --bip=10.5.1.1/24') }, /^Replace .*a\.conf/],
  [
    'an overridden drop-in',
    { ...WITH_DROP_IN, [`${DROP_INS}/z.conf`]: override('dockerd') },
    /^Give .*z\.conf/,
  ],
])('with %s, the advice begins with the step that changes docker0', async (_, files, advice) => {
  expect(await adviceWith(files)).toMatch(advice);
});

test('a Docker that systemd does not start gets no drop-in', async () => {
  expect(await adviceWith({}, { takesDropIn: false })).toMatch(/^Restart Docker with the options of/);
});

test("docker0 is sent out of the container network if another bridge has the host's subnet", async () => {
  expect(await adviceWith({}, { holder: 'tsfl0' })).toMatch(/^The bridge tsfl0 has .*daemon\.json/);
});
