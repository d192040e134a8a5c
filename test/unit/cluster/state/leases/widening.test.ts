import { expect, test } from 'vitest';
import { wideningAdvice } from '../../../../../src/cluster/state/leases/widening.ts';
import { applyAssignments, parseAssignment } from '../../../../../src/config/config-assignments.ts';
import { type NetworkConfig, subnetRange } from '../../../../../src/config/network-config.ts';
import { exactSubnetCount, rangeHolds, type SubnetRange } from '../../../../../src/config/subnet-range.ts';
import { cidrOf, toCidr } from '../../../../../src/lib/net/cidr.ts';
import { configOf } from '../../../../support/samples/cluster-state.ts';

function rangeOf(config: NetworkConfig): SubnetRange {
  return subnetRange(config, 4) ?? subnetRange(config, 6) ?? expect.unreachable();
}

test.each([
  { Network: '10.5.0.0/16' },
  { Network: '10.5.0.0/24' },
  { Network: '10.5.0.0/22', SubnetMin: '10.5.3.0' },
  { Network: '10.5.0.0/16', SubnetMax: '10.5.4.0' },
  { Network: '10.5.0.0/16', SubnetMin: '10.5.0.0' },
  { Network: '10.4.0.0/16', SubnetMin: '10.4.0.0' },
  { EnableIPv4: false, EnableIPv6: true, IPv6Network: 'fd00:5::/62' },
])('the advised command gives %j more subnets, and keeps the old ones', (json) => {
  const config = configOf(JSON.stringify(json));
  const before = rangeOf(config);
  const [, words = ''] = /"tsflannel config set (.*?)"/.exec(wideningAdvice(before, [])) ?? [];
  const assignments = words.split(' ').flatMap((word) => parseAssignment(word) ?? []);

  const after = rangeOf(applyAssignments(config, assignments));
  expect(exactSubnetCount(after)).toBeGreaterThan(exactSubnetCount(before));
  for (const ip of [before.min, before.max]) expect(rangeHolds(after, cidrOf(ip, before.length))).toBe(true);
});

test.each([
  ['is not private', '192.168.0.0/16'],
  ['contains a host', '10.5.0.0/16'],
])('names no network that %s', (_, Network) => {
  const range = rangeOf(configOf(JSON.stringify({ Network })));
  expect(wideningAdvice(range, [toCidr('10.4.0.11/32')])).toContain('config set Network=CIDR');
});
