import { expect, test } from 'vitest';
import { formerGateways, strandedAddresses } from '../../../../src/agent/kubernetes/former-range.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import * as sample from '../../../support/samples/kernel.ts';

const RANGES = {
  leases: ['10.244.2.0/24', 'fd00:0:0:2::/64'].map(toCidr),
  networks: ['10.244.0.0/16', 'fd00::/48'].map(toCidr),
  previous: ['10.42.1.0/24', 'fd00:0:0:2::/64'].map(toCidr),
};

test.each([
  ['10.244.1.1', 24, true],
  ['10.244.2.1', 23, true],
  ['10.42.1.1', 24, true],
  ['fd00:0:0:1::1', 64, true],
  ['10.244.2.1', 24, false],
  ['fd00:0:0:2::1', 64, false],
  ['10.244.2.129', 25, false],
  ['10.244.1.7', 24, false],
  ['10.244.1.1', 32, false],
  ['10.88.0.1', 16, false],
])('%s/%i is the gateway of a former podCIDR: %s', (ip, prefixLength, isFormer) => {
  const address = { ...sample.address('cni0', ip), prefixLength };
  expect(formerGateways([address], RANGES)).toEqual(isFormer ? [address] : []);
});

test.each([
  ['of a former podCIDR', ['10.244.1.2'], ['10.244.1.2']],
  ['of a former IPv6 prefix', ['10.244.2.2', 'fd00:0:0:1::2'], ['fd00:0:0:1::2']],
  ['from before dual stack', ['10.244.2.2'], []],
  ['with a floating address', ['10.244.2.2', '192.0.2.7'], []],
])('the stranded addresses of a pod %s', (_, addresses, stranded) => {
  expect(strandedAddresses(addresses.map(toIp), RANGES.leases)).toEqual(stranded);
});
