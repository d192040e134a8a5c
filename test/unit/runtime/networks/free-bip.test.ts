import { expect, test } from 'vitest';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { freeBip } from '../../../../src/runtime/networks/free-bip.ts';

test.each([
  [['172.17.0.0/16', 'fd00::/8'], '172.16.0.1/24'],
  [['172.16.0.0/23', '172.16.2.200/32'], '172.16.3.1/24'],
  [['172.16.0.0/12'], '10.255.0.1/24'],
  [['172.16.0.0/12', '10.0.0.0/8'], '198.18.0.1/24'],
  [['172.16.0.0/12', '10.0.0.0/8', '198.18.0.0/15'], null],
])('beside %j, docker0 can take %s', (used, bip) => {
  expect(freeBip(used.map(toCidr))).toBe(bip);
});
