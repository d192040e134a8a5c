/** The addresses that a new named network must leave alone. */

import { expect, test } from 'vitest';
import { rangesInUseHere } from '../../../../../src/agent/operations/networks/network-ranges.ts';
import { RANGES_MAX } from '../../../../../src/cluster/rpc/queries/reports.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { operationOn, overriding } from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { foreignRoute } from '../../../../support/samples/kernel.ts';

let vps: TestHost;
useCluster(['vps'], (hosts) => ({ vps } = hosts));

/** The ranges in use while a VPN has these routes in a table of its own. */
function rangesIn(within: string, vpnRoutes: readonly string[] = []) {
  const policyRoutes = async () => vpnRoutes.map((dst) => foreignRoute(dst, { iface: 'vpn0' }));
  const kernel = overriding(operationOn(vps).agent.network.kernel, { policyRoutes });
  return rangesInUseHere(operationOn(vps, { network: { kernel } }).agent, toCidr(within));
}

test('Docker networks, addresses, routes, DNS servers and peers of connections are in use', async () => {
  const { system } = vps;
  vps.docker.createNetwork('legacy', '172.16.1.0/24');
  system.kernel.addInterface('eth1', null, toIp('172.17.0.5'), 24);
  system.kernel.routes = [...system.kernel.routes, foreignRoute('172.18.0.0/24')];
  system.writeFile('/etc/resolv.conf', 'nameserver 172.20.0.53\n');
  system.connections = [{ local: vps.address, peer: toIp('172.21.0.9') }];
  expect(await rangesIn('172.16.0.0/12', ['172.19.0.0/24'])).toEqual([
    { range: '172.16.1.0/24', by: 'the Docker network legacy' },
    { range: '172.17.0.5/32', by: 'the address 172.17.0.5/24 on eth1' },
    { range: '172.18.0.0/24', by: 'the route to 172.18.0.0/24 on eth0' },
    { range: '172.19.0.0/24', by: 'the route to 172.19.0.0/24 on vpn0' },
    { range: '172.20.0.53/32', by: 'a DNS server' },
    { range: '172.21.0.9/32', by: 'the peer of an open connection' },
  ]);
  expect(await rangesIn('192.168.0.0/16')).toEqual([]);
});

test('of the ranges in one /16 only the first is listed, and a wider one is too', async () => {
  const found = await rangesIn('100.64.0.0/10', ['100.64.1.0/24', '100.64.2.0/24', '100.64.0.0/12']);
  expect(found.map(({ range }) => range)).toEqual(['100.64.1.0/24', '100.64.0.0/12']);
});

test('the list fits into a response', async () => {
  const routes = Array.from({ length: RANGES_MAX + 1 }, (_, at) => `${16 + (at >> 8)}.${at & 255}.0.0/16`);
  expect(await rangesIn('16.0.0.0/6', routes)).toHaveLength(RANGES_MAX);
});
