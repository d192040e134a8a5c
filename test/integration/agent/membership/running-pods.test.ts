/** A host with running pods enters and leaves a cluster as a host with Docker's containers does. */
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { type TestCluster, useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { configOf } from '../../../support/samples/cluster-state.ts';
import { testsAreSteps } from '../../../support/steps.ts';

const ADOPT = { flags: { 'adopt-flannel': ['true'] } };
const CONFIG = configOf('{"Network": "10.5.0.0/16"}');
const IN_USE = { refusal: { code: 'network-in-use' } };

let cluster: TestCluster;
let voter: TestHost;
let node: TestHost;
useCluster(['voter', 'node'], (hosts) => {
  ({ cluster, voter, node } = hosts);
  for (const host of cluster.hosts) host.docker.removeNetwork('bridge');
  startPod(voter, 'cni0', '10.5.1.1');
  startPod(node, 'pods0', '10.5.2.1');
});
testsAreSteps();

function startPod({ system }: TestHost, bridge: string, gateway: string): void {
  system.kernel.addInterface(bridge, 'bridge', toIp(gateway), 24);
  system.writeFile(`/sys/class/net/${bridge}/brif/veth0`, '');
}

async function joinedSubnet(host: TestHost, options = {}): Promise<string> {
  const { token } = await voter.ask('tokenCreate', { role: 'learner', ttlMs: 60_000, uses: 1 });
  await host.join(token, voter, options);
  return host.subnet;
}

test('a restore and the join after it keep both subnets', async () => {
  const saved = join(voter.system.root, 'saved');
  await voter.text(`snapshot save ${saved}`);
  await node.stop();
  await voter.stop();
  await voter.text(`snapshot restore ${saved} --yes`);
  await voter.start();
  expect([voter.subnet, await joinedSubnet(node)]).toEqual(['10.5.1.0/24', '10.5.2.0/24']);
});

test('leave needs --yes, and the host can return', async () => {
  await expect(node.ask('leave', { yes: false })).rejects.toThrow('subnet of this host on pods0');
  await node.ask('leave', { yes: true });
  await node.stop();
  await node.text('down');
  expect(await joinedSubnet(node)).toBe('10.5.2.0/24');
});

test("flannel's bridge is foreign without --adopt-flannel, and while k3s runs", async () => {
  const host = cluster.addHost('flannel');
  startPod(host, 'cni0', '10.5.7.1');
  writeFileSync(host.subnetFile, 'FLANNEL_NETWORK=10.5.0.0/16\nFLANNEL_SUBNET=10.5.7.1/24\n');
  await expect(joinedSubnet(host)).rejects.toMatchObject(IN_USE);
  host.system.writeFile('/proc/77/comm', 'k3s-server\n');
  await expect(joinedSubnet(host, ADOPT)).rejects.toMatchObject(IN_USE);
  rmSync(join(host.system.root, 'proc/77'), { recursive: true });
  expect(await joinedSubnet(host, ADOPT)).toBe('10.5.7.0/24');
});

test("a purged host is known by its pods' addresses", async () => {
  const host = cluster.addHost('purged');
  startPod(host, 'cni0', '10.5.9.1');
  host.system.writeFile('/var/lib/cni/networks/tsflannel/10.5.9.2', 'pod');
  expect(await joinedSubnet(host)).toBe('10.5.9.0/24');
});

test('a change of the network can be undone while the pods keep the former subnet', async () => {
  await voter.text('config set Network=10.200.0.0/16 --yes');
  await voter.text('config set Network=10.5.0.0/16 --yes');
  expect(await voter.text('config get Network')).toContain('10.5.0.0/16');
});

test('a host that has lost its data directory keeps its subnet in a new cluster', async () => {
  const host = cluster.addHost('wiped');
  await host.init(CONFIG);
  startPod(host, 'cni0', '10.5.1.1');
  await host.stop();
  rmSync(host.dataDir, { recursive: true });
  await host.init(CONFIG);
  expect(host.subnet).toBe('10.5.1.0/24');
});
