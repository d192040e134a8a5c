import { expect, test } from 'vitest';
import type { Interfaces } from '../../../../src/lib/net/bridges.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { EngineNetwork } from '../../../../src/runtime/engine/engine.ts';
import {
  bridgeFaultAt,
  brokenBridgeProblem,
  findBrokenBridges,
} from '../../../../src/runtime/networks/broken-bridges.ts';
import { LABELS } from '../../../../src/runtime/networks/network-driver.ts';
import { link } from '../../../support/samples/kernel.ts';
import { network } from '../networks.ts';

const RANGES = { networks: [toCidr('10.5.0.0/16')], leases: [toCidr('10.5.1.0/24')] };
const DOCKER0 = network('bridge', ['10.5.1.0/24'], { device: 'docker0', containers: ['web'] });

function hostWith(iface: string, ips: readonly string[], up = true): Interfaces {
  return {
    links: [link(iface, 5, { kind: 'bridge', up }), link('veth1', 6, { kind: 'veth', master: 5 })],
    addresses: ips.map((ip) => ({ iface, ip: toIp(ip), prefixLength: 24, scope: 'global' })),
  };
}

function problemsOf(host: Interfaces, networks: readonly EngineNetwork[], usesCni = false) {
  return findBrokenBridges(host, networks, RANGES, usesCni).map(brokenBridgeProblem);
}

test('a link-local fallback address does not replace the gateway', () => {
  expect(problemsOf(hostWith('docker0', ['169.254.3.4']), [DOCKER0])).toMatchObject([
    {
      severity: 'error',
      text: 'The bridge docker0 has lost its address 10.5.1.1/24, so its containers are cut off.',
    },
  ]);
});

test('a bridge without containers gets only a warning', () => {
  expect(problemsOf(hostWith('docker0', []), [{ ...DOCKER0, containers: [] }])).toMatchObject([
    { code: 'unused-bridge-broken', severity: 'warning' },
  ]);
});

test("the fix for a named network has its slice's gateway and the length of its whole range", () => {
  const named = network('shop', ['10.6.0.0/16'], {
    device: 'tsfl-01',
    gateways: [toIp('10.6.2.1')],
    labels: { [LABELS.network]: '01' },
  });
  expect(problemsOf(hostWith('tsfl-01', [], false), [named])[0]?.fix).toContain(
    'Run "ip link set tsfl-01 up" and "ip address add 10.6.2.1/16 dev tsfl-01".',
  );
});

test('a lost IPv6 address is no fault for IPv4', () => {
  const dualStack = { ...DOCKER0, subnets: [...DOCKER0.subnets, toCidr('fd05::/64')] };
  const broken = findBrokenBridges(hostWith('docker0', ['10.5.1.1']), [dualStack], RANGES, false);
  expect(bridgeFaultAt(broken, toIp('fd05::2'))?.missing).toEqual([{ ip: 'fd05::1', prefixLength: 64 }]);
  expect(bridgeFaultAt(broken, toIp('10.5.1.2'))).toBeUndefined();
});

test.each<[string, Partial<EngineNetwork>]>([
  ['is outside the cluster', { subnets: [toCidr('172.17.0.0/16')] }],
  ['does not exist yet', { device: 'tsfl0' }],
  ['is meant to have no address', { options: { 'com.docker.network.bridge.inhibit_ipv4': 'true' } }],
])('ignores a bridge that %s', (_, more) => {
  expect(problemsOf(hostWith('docker0', []), [{ ...DOCKER0, ...more }])).toEqual([]);
});

test("reports cni0 only if it has no address, and the CNI configuration is tsflannel's", () => {
  expect(problemsOf(hostWith('cni0', []), [], true)[0]?.fix).toContain('10.5.1.1/24 dev cni0');
  expect(problemsOf(hostWith('cni0', []), [])).toEqual([]);
  expect(problemsOf(hostWith('cni0', ['10.42.0.1']), [], true)).toEqual([]);
});
