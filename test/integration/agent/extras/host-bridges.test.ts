/** What an agent reports when a CNI runtime has its host's subnet, alone or beside Docker. */
import { expect, test } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { becomes } from '../../../support/eventually.ts';
import { useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../support/steps.ts';

let node: TestHost;
useCluster(['node'], (hosts) => {
  ({ node } = hosts);
});
testsAreSteps();

const addCniBridge = (gateway: string): void =>
  node.system.kernel.addInterface('cni0', 'bridge', toIp(gateway), 24);
const reports = (...problems: readonly { code: string; text: RegExp }[]): Promise<unknown> =>
  becomes('the problems', () => node.problems(), problems);

test('a CNI bridge that gets the subnet after Docker is reported', async () => {
  addCniBridge('10.5.1.1');
  await reports({ code: 'subnet-on-several-bridges', text: /10\.5\.1\.0\/24: cni0, docker0\./ });
});

test("Docker's containers are not told to use a subnet that the CNI bridge has", async () => {
  node.docker.removeNetwork('bridge');
  node.docker.createProjectNetwork('build', '172.18.0.0/16');
  await node.runContainer('job', { networks: ['build_default'] });
  await reports();
  node.system.kernel.removeInterface('cni0');
  await reports({ code: 'containers-outside-lease', text: /job/ });
  addCniBridge('10.5.1.1');
});

test('docker-opts --apply creates no network beside the CNI bridge', async () => {
  const interfaces = () => node.system.kernel.read();
  expect(await node.error('docker-opts --apply', { interfaces })).toMatchObject({ code: 'subnet-on-bridge' });
  expect(node.docker.networks.map(({ Name }) => Name)).toEqual(['build_default']);
});

test('a Docker network that gets the subnet after the CNI bridge is reported', async () => {
  const bridge = node.docker.createNetwork('manual', node.subnet);
  node.docker.removeContainer('job');
  await reports({ code: 'subnet-on-several-bridges', text: new RegExp(`${bridge}, cni0`) });
  node.docker.removeNetwork('manual');
});

test('a CNI bridge that keeps the former subnet is reported', async () => {
  await node.text('config set Network=10.200.0.0/16 --yes');
  await reports({ code: 'bridge-on-former-subnet', text: /cni0 has 10\.5\.1\.0\/24.* cannot be released/ });
  node.system.kernel.removeInterface('cni0');
  await becomes('the leases', () => node.json('lease ls'), [{ subnet: /^10\.200\./ }]);
});

test('so is one that an outdated configuration creates after the subnet was released', async () => {
  node.system.writeFile('/etc/cni/net.d/10-tsflannel.conflist', '{}');
  addCniBridge('10.5.1.1');
  await reports(
    { code: 'bridge-on-former-subnet', text: /other hosts do not reach its pods/ },
    { code: 'cni-config-outdated', text: /not a valid/ },
  );
});
