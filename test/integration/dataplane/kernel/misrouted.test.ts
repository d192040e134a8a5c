import { expect, test } from 'vitest';
import { misroutedProblems } from '../../../../src/dataplane/kernel/misrouted.ts';
import { hostCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { ActualRoute } from '../../../../src/linux/kernel.ts';
import { becomes } from '../../../support/eventually.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';
import { foreignRoute } from '../../../support/samples/kernel.ts';

const PEERS = [
  { name: 'near', ip: toIp('10.99.1.200') },
  { name: 'far', ip: toIp('10.98.0.13') },
  { name: 'far', ip: toIp('fd00:98::13') },
];

function on(iface: string, dst: string, more: Partial<ActualRoute> = {}): ActualRoute {
  return foreignRoute(dst, { iface, via: null, ...more });
}

function problemsWith(route: ActualRoute, peers = PEERS) {
  const kernel = new FakeKernel();
  kernel.addRoute(foreignRoute('0.0.0.0/0', { metric: 100 }));
  kernel.addRoute(route);
  return misroutedProblems(kernel, peers, 'eth0', ['pods0']);
}

test.each([
  ['flannel.1', '0.0.0.0/0', 'external networks, far', ['far']],
  ['flannel.1', '10.99.1.128/25', 'near', ['near']],
  ['flannel-v6.1', '::/0', 'external networks, far', ['far']],
  ['flannel-wg', '10.98.0.0/16', 'far', ['far']],
  ['flannel-ports', '10.98.0.13/32', 'far', ['far']],
  ['pods0', '0.0.0.0/0', 'external networks, far', ['far']],
  ['docker0', '0.0.0.0/0', 'external networks, far', ['far']],
])('a route on %s to %s is an error that names %s', async (iface, dst, lost, peers) => {
  expect(await problemsWith(on(iface, dst))).toMatchObject([
    {
      severity: 'error',
      peers,
      text: expect.stringContaining(`off from ${lost}.`),
      fix: expect.stringContaining(`"ip route delete ${dst} dev ${iface}"`),
    },
  ]);
});

test.each([
  ['0.0.0.0/0', 'external networks'],
  ['10.99.1.0/25', 'the router 10.99.1.1'],
])('a route to %s that takes no peer away is a warning', async (dst, lost) => {
  expect(await problemsWith(on('flannel.1', dst), PEERS.slice(0, 1))).toMatchObject([
    { severity: 'warning', peers: [], text: expect.stringContaining(`off from ${lost}.`) },
  ]);
});

test.each([
  ['a default route behind the real one', on('flannel.1', '0.0.0.0/0', { metric: 1005 })],
  ['a link-local route', on('flannel.1', '169.254.0.0/16')],
  ['a route to a further network', on('flannel.1', '198.51.100.0/24')],
  ["a VPN's default route", on('wg0', '0.0.0.0/0')],
  ['a route through a container', on('docker0', '0.0.0.0/0', { via: toIp('172.17.0.2') })],
  ["a bridge's own subnet", on('docker0', '10.98.0.0/16', { protocol: 2 })],
])('%s is no problem', async (_, route) => {
  expect(await problemsWith(route)).toEqual([]);
});

test('a route with several next hops is named if one of them leads into the tunnel', async () => {
  const nextHops = ['eth0', 'flannel.1'].map((iface) => ({ iface, via: toIp('10.99.1.1') }));
  expect(
    await problemsWith(foreignRoute('10.98.0.0/16', { iface: null, via: null, nextHops })),
  ).toMatchObject([{ peers: ['far'], text: expect.stringContaining('leads into flannel.1') }]);
});

test('status names such a route until it is gone', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  const { kernel } = a.system;
  const route = on('flannel.1', hostCidr(b.address), { protocol: 16 });
  kernel.addRoute(route);
  const status = async (): Promise<string> => (await a.run('status')).stdout.replace(/\s+/g, ' ');
  await becomes(
    'status',
    status,
    expect.stringContaining(`route to ${route.dst} (dhcp) leads into flannel.1`),
  );
  kernel.routes = kernel.routes.filter((other) => other !== route);
  kernel.emit({ kind: 'link', iface: 'flannel.1', vxlan: true });
  await becomes('status', status, expect.not.stringContaining('leads into'));
});
