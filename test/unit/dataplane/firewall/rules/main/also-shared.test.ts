import { expect, test } from 'vitest';
import { alsoSharedMacs } from '../../../../../../src/dataplane/firewall/rules/main/private-bridges.ts';
import { toCidr } from '../../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../../src/lib/net/ip.ts';
import type { Mac } from '../../../../../../src/lib/net/mac.ts';
import { firewallConfig, firewallFamily } from '../../../../../support/samples/firewall-config.ts';

/** The MACs that pass the filter. Each container is given as its addresses, whose last byte is that of the MAC too. */
function exempt(...containers: readonly (readonly string[])[]): readonly string[] {
  const multihomed = containers.map((addresses) =>
    addresses.map((ip) => ({ addresses: [toIp(ip)], mac: `02:00:00:00:00:${ip.slice(-2)}` as Mac })),
  );
  return alsoSharedMacs(
    firewallConfig({
      families: [firewallFamily({ draining: [toCidr('10.5.9.0/24')] })],
      engine: { version: '28.2.1', firewallBackend: 'iptables', networks: [], multihomed },
    }),
  );
}

test('a container on the shared network passes the filter from its private networks', () => {
  expect(exempt(['172.19.0.12', '10.5.1.10', '172.18.0.11'])).toEqual([
    '02:00:00:00:00:11',
    '02:00:00:00:00:12',
  ]);
});

test('a container in a draining subnet passes too', () => {
  expect(exempt(['10.5.9.10', '172.18.0.11'])).toEqual(['02:00:00:00:00:11']);
});

test('a container on two private networks does not pass, although its neighbour does', () => {
  expect(exempt(['172.18.0.20', '172.19.0.21'], ['10.5.1.10', '172.18.0.11'])).toEqual(['02:00:00:00:00:11']);
});
