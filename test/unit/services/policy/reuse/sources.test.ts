import { expect, test } from 'vitest';
import type { Lease } from '../../../../../src/cluster/state/leases/lease.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { closuresOf } from '../../../../../src/services/policy/reuse/sources.ts';
import { lease, networkConfig, nodeIdOf } from '../../../../support/samples/leases.ts';

const { Backend } = networkConfig({ Type: 'vxlan' });
const peer = (number: number): Lease => lease({ number, address: `192.0.2.${number}` }, Backend);
const behindNat = (of: Lease): Lease => ({ ...of, attributes: { ...of.attributes, behindNat: true } });
const peers = [peer(2), behindNat(peer(4)), peer(6)];
const addresses = [toIp('10.5.1.7')];

const closedTo = (...hosts: readonly number[]): ReturnType<typeof closuresOf> =>
  closuresOf([{ addresses, hosts: hosts.map(nodeIdOf) }], { peers });

test('an address on the shared network is closed to the containers and the own address of a host', () => {
  expect(closedTo(2)).toEqual([{ addresses, sources: ['10.5.2.0/24', '192.0.2.2/32'] }]);
});

test('the public address of a host behind NAT stays open, because others share it', () => {
  expect(closedTo(4)).toEqual([{ addresses, sources: ['10.5.4.0/24'] }]);
});

test('a host without a lease closes nothing', () => {
  expect(closedTo(9)).toEqual([]);
});
