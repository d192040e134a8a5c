import { expect, test } from 'vitest';
import { connectedText, nextStepText } from '../../../src/cli/setup/next-step.ts';
import { connectionOf } from '../../../src/cli/setup/runtime-connection.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import type { EngineNetwork } from '../../../src/runtime/engine/engine.ts';
import { PODMAN } from '../../../src/runtime/podman.ts';
import { DOCKER, DOCKER_SNAP } from '../../../src/runtime/runtimes.ts';
import type { DockerOptions } from '../../../src/runtime/startup/options.ts';

const NETWORK = 'tsflannel docker-opts --apply';

test.each([
  [
    'Docker under systemd',
    DOCKER,
    true,
    [
      'tsflannel docker-opts --format dropin --apply &&',
      'systemctl daemon-reload && systemctl restart docker',
      NETWORK,
    ],
  ],
  ['Docker without systemd', DOCKER, false, ['opts=$(tsflannel docker-opts) && dockerd $opts', NETWORK]],
  ['the Docker snap', DOCKER_SNAP, true, ['tsflannel docker-opts --format json', NETWORK]],
  ['Podman', PODMAN, false, [NETWORK]],
  ['no runtime', null, true, ['tsflannel docker-opts --format cni --apply']],
])('a host with %s is offered only the commands that work there', (_, runtime, hasSystemd, commands) => {
  expect(nextStepText(runtime, hasSystemd).match(/(?<=^ {2}).*/gm)).toEqual(commands);
});

const SUBNET = toCidr('10.5.2.0/24');
const OPTIONS: DockerOptions = Object({ bip: '10.5.2.1/24', bip6: null, mtu: '1450' });
const BIP = { subnet: SUBNET, file: 'tsflannel.conf' };

function network(name: string, subnet: string, mtu = '1450'): EngineNetwork {
  return Object({ name, subnets: [subnet], options: { 'com.docker.network.driver.mtu': mtu } });
}

test.each([
  ['the network tsflannel', network('tsflannel', SUBNET), null, null],
  ['docker0', network('bridge', SUBNET), BIP, null],
  [
    'docker0 without a drop-in',
    network('bridge', SUBNET),
    null,
    ['tsflannel docker-opts --format dropin --apply', 'systemctl daemon-reload'],
  ],
])("a Docker that has the host's subnet on %s is not told to restart", (_, found, bip, commands) => {
  const connection = connectionOf([found], OPTIONS, { bip, takesDropIn: true });
  const text = connection && connectedText(DOCKER, connection);
  expect(text?.match(/(?<=^ {2}).*/gm)).toEqual(commands);
});

test.each([
  ['docker0 has another subnet', network('bridge', '10.5.1.0/24')],
  ['the MTU of docker0 is too large', network('bridge', SUBNET, '1500')],
  ['the network tsflannel has another subnet', network('tsflannel', '10.5.1.0/24')],
])('Docker still has to be connected if %s', (_, found) => {
  expect(connectionOf([found], OPTIONS, { bip: BIP, takesDropIn: true })).toBe(null);
});
