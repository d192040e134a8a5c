import { expect, test } from 'vitest';
import { bridgeRouteProblems } from '../../../../src/dataplane/kernel/bridge-routes.ts';
import type { Interfaces } from '../../../../src/lib/net/bridges.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { ActualRoute } from '../../../../src/linux/kernel.ts';
import { MAIN_TABLE } from '../../../../src/linux/ownership.ts';

const BRIDGE = { name: 'docker0', kind: 'bridge', index: 3, up: true };
const PORT = { name: 'veth0', kind: 'veth', master: 3 };
const CONNECTED = route('10.5.1.0/24', 'docker0');

function route(dst: string, iface: string, table = MAIN_TABLE): ActualRoute {
  return { dst: toCidr(dst), iface, table, protocol: 2 } as ActualRoute;
}

/** `routes` are those that the kernel uses for the first two containers. */
async function advice(
  routes: readonly (ActualRoute | null)[],
  links: Interfaces['links'] = [BRIDGE, PORT],
): Promise<string | undefined> {
  const addresses = [{ iface: 'docker0', ip: toIp('10.5.1.1'), prefixLength: 24, scope: 'global' }] as const;
  const subnets = [{ bridge: 'docker0', subnet: CONNECTED.dst }];
  const [found] = await bridgeRouteProblems({ match: async () => routes }, { links, addresses }, subnets);
  return found?.fix;
}

test.each([
  ['no route', null, 'ip route replace 10.5.1.0/24 dev docker0'],
  ['only a default route', route('0.0.0.0/0', 'eth0'), 'ip route replace 10.5.1.0/24 dev docker0'],
  ['a narrower foreign route', route('10.5.1.0/25', 'tun0'), 'ip route show 10.5.1.0/25'],
])('a bridge with %s is reported', async (_, used, command) => {
  expect(await advice([used, used])).toContain(command);
});

test.each([
  ['its own route', [CONNECTED, CONNECTED]],
  ['a blackhole for one container', [null, CONNECTED]],
  ['a route for each pod', [route('10.5.1.2/32', 'veth0'), route('10.5.1.3/32', 'veth1')]],
  ["a VPN's table for the host's packets", [route('0.0.0.0/0', 'wg0', 51), route('0.0.0.0/0', 'wg0', 51)]],
])('a bridge with %s is not reported', async (_, routes) => {
  expect(await advice(routes)).toBeUndefined();
});

test.each([
  ['is empty', [BRIDGE]],
  ['is down', [{ ...BRIDGE, up: false }, PORT]],
  ['is in a VRF', [{ ...BRIDGE, master: 9 }, PORT]],
])('a bridge that %s needs no route', async (_, links) => {
  expect(await advice([null, null], links)).toBeUndefined();
});
