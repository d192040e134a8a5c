/** The main job, from `init` and `join` to routes and subnet.env. This is the only cluster that the quick run starts. */
import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { toIp } from '../../src/lib/net/ip.ts';
import { becomes } from '../support/eventually.ts';
import { testCluster } from '../support/in-process/test-cluster.ts';

test('after init and join, each host has its own subnet in subnet.env, and a direct route to the other', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  const expectations = [
    { host: a, bridge: '10.5.1.1/24', peer: b, peerContainer: toIp('10.5.2.2') },
    { host: b, bridge: '10.5.2.1/24', peer: a, peerContainer: toIp('10.5.1.2') },
  ];
  for (const { host, bridge, peer, peerContainer } of expectations) {
    expect(readFileSync(host.subnetFile, 'utf8').split('\n')).toEqual(
      expect.arrayContaining(['FLANNEL_NETWORK=10.5.0.0/16', `FLANNEL_SUBNET=${bridge}`, 'FLANNEL_MTU=1500']),
    );
    await becomes(`the route of ${host.name}`, () => host.system.kernel.forwarded(peerContainer), {
      dst: peer.subnet,
      gateway: peer.address,
      iface: 'eth0',
    });
  }
});
