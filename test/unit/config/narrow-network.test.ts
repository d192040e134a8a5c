import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { narrowedKeys, narrowNetwork } from '../../../src/config/narrow-network.ts';
import {
  type NetworkConfig,
  networkConfig,
  networkConfigFromJson,
} from '../../../src/config/network-config.ts';
import { cidrBase, cidrLast, cidrsOverlap, toCidr } from '../../../src/lib/net/cidr.ts';
import { compareIp, toIp } from '../../../src/lib/net/ip.ts';

function parsed(json: object): NetworkConfig {
  const result = networkConfigFromJson(json);
  return result.ok ? result.config : expect.unreachable(result.refusal.text);
}

const WIDE = parsed({ Network: '10.0.0.0/8', SubnetLen: 20, SubnetMin: '10.10.0.0', SubnetMax: '10.99.0.0' });
const LAN = [toCidr('10.0.0.0/24')];

test.each([
  [['10.0.0.0/24'], '10.32.0.0/11'],
  [['10.40.0.0/24'], '10.64.0.0/11'],
  [['10.0.0.0/8', '10.0.0.5/32'], '10.32.0.0/11'],
  [['10.32.0.0/11', '10.70.0.1/32'], '10.16.0.0/12'],
])('beside %j the largest free block between the bounds is %s', (used, block) => {
  expect(narrowNetwork(WIDE, { used: used.map(toCidr) }).Network).toBe(block);
});

test('a network is not narrowed if it has no conflict, no bounds or no free block, or is already in use', () => {
  const unbounded = parsed({ Network: '10.0.0.0/8' });
  const tight = parsed({ Network: '10.0.0.0/8', SubnetMin: '10.1.1.0', SubnetMax: '10.1.3.0' });
  expect(narrowNetwork(WIDE, { used: ['192.168.1.0/24', '0.0.0.0/0'].map(toCidr) })).toBe(WIDE);
  expect(narrowNetwork(unbounded, { used: LAN })).toBe(unbounded);
  expect(narrowNetwork(tight, { used: LAN })).toBe(tight);
  expect(narrowNetwork(WIDE, { used: LAN, current: WIDE })).toBe(WIDE);
});

test('narrowing keeps the current network, or else the block that contains the leases', () => {
  const current = parsed({ ...WIDE, Network: '10.8.0.0/13', SubnetMax: '10.15.240.0' });
  expect(narrowNetwork(WIDE, { used: LAN, current })).toEqual(current);
  const narrowed = narrowNetwork(WIDE, { used: LAN, leased: [toCidr('10.10.16.0/20')] });
  expect(narrowedKeys(WIDE, narrowed)).toBe('"Network": "10.10.0.0/15", "SubnetMax": "10.11.240.0"');
});

test('an IPv6 network is narrowed too', () => {
  const bounds = { IPv6SubnetMin: 'fd00:0:1::', IPv6SubnetMax: 'fd00:0:1:ffff::' };
  const config = parsed({ ...WIDE, EnableIPv6: true, IPv6Network: 'fd00::/32', ...bounds });
  const narrowed = narrowNetwork(config, { used: [toCidr('fd00::/64')] });
  expect(narrowedKeys(config, narrowed)).toBe('"IPv6Network": "fd00:0:1::/48"');
});

test('the narrowed network is valid, lies between the bounds and overlaps no LAN', async () => {
  const lan = fc.tuple(fc.nat(255), fc.nat(255)).map(([a, b]) => toCidr(`10.${a}.${b}.0/24`));
  await fc.assert(
    fc.property(fc.array(lan, { minLength: 1, maxLength: 40, size: 'max' }), (used) => {
      const { Network: network = toCidr('0.0.0.0/0') } = networkConfig(narrowNetwork(WIDE, { used }));
      expect(used.filter((one) => cidrsOverlap(one, network))).toEqual([]);
      expect(compareIp(cidrBase(network), toIp('10.10.0.0'))).toBeGreaterThanOrEqual(0);
      expect(compareIp(cidrLast(network), toIp('10.99.15.255'))).toBeLessThanOrEqual(0);
    }),
  );
});
