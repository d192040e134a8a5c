/** What `status` says about Docker's next start. */
import { expect, test } from 'vitest';
import { becomes } from '../../../support/eventually.ts';
import { useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { oldDropIn } from '../../../support/releases/old-drop-in.ts';
import { testsAreSteps } from '../../../support/steps.ts';

let node: TestHost;
useCluster(['node'], (hosts) => {
  ({ node } = hosts);
});
testsAreSteps();

const setCommand = (command: string): void =>
  node.system.writeFile('/lib/systemd/system/docker.service', `[Service]\nExecStart=${command}\n`);
const reports = (...problems: readonly object[]): Promise<unknown> =>
  becomes('the problems', () => node.problems(), problems);

test('a drop-in that hides a change is a warning until the commands agree', async () => {
  const places = { dataDir: '/data', subnetFile: '/subnet.env' };
  node.system.writeFile(places.subnetFile, 'FLANNEL_SUBNET=10.5.1.1/24\nFLANNEL_MTU=1500\n');
  node.system.writeFile('/etc/systemd/system/docker.service.d/tsflannel.conf', oldDropIn('dockerd', places));
  setCommand('dockerd --tlsverify');
  await reports({
    code: 'docker-drop-in-outdated',
    severity: 'warning',
    text: /Added to the unit: --tlsverify/,
  });
  setCommand('dockerd');
  await reports();
});

test('a conflicting key in daemon.json is a warning while Docker runs', async () => {
  node.system.writeFile('/etc/docker/daemon.json', '{"mtu": 1450}');
  await reports({ code: 'docker-settings-conflict', severity: 'warning', text: /next start: "mtu" in / });
});

test("docker0's next address avoids Docker's other networks", async () => {
  node.docker.createProjectNetwork('blog', '172.16.0.0/22');
  expect(await node.text('docker-opts --apply')).toMatch(/"bip": "(?!172\.16\.[0-3]\.)[\d.]+\/24"/);
});
