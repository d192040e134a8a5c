import { expect, test } from 'vitest';
import { bridgeOf } from '../../../../src/diagnose/why/trace.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { address, link } from '../../../support/samples/kernel.ts';

test('a bridge that is down is traced only if no other bridge has the subnet', () => {
  const subnet = toCidr('10.5.1.0/24');
  const links = [link('leftover', 3, { up: false }), link('tsfl0', 4, { up: true })];
  const addresses = links.map(({ name }) => address(name, '10.5.1.1'));
  expect(bridgeOf({ links, addresses }, subnet, null)).toBe('tsfl0');
  expect(bridgeOf({ links, addresses: addresses.slice(0, 1) }, subnet, null)).toBe('leftover');
});
