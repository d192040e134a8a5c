import { expect, it } from 'vitest';
import { endpointsFrom } from '../../../../src/cluster/peers/member-endpoints.ts';
import type { Location } from '../../../../src/cluster/state/members/member.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

/** `PUBLIC` or `PUBLIC LOCAL`. */
function at(text: string): Location {
  const [address = '', local] = text.split(' ');
  return { address: toIp(address), port: 6473, ...(local && { localAddress: toIp(local) }) };
}

it.each([
  ['one home: local first', '192.0.2.1 192.168.1.5', '192.0.2.1 192.168.2.6', '192.168.2.6 192.0.2.1'],
  ['one cloud network: local first', '192.0.2.1 10.0.1.5', '192.0.2.2 10.0.2.6', '10.0.2.6 192.0.2.2'],
  ['two homes: local last', '192.0.2.1 192.168.1.5', '192.0.2.2 192.168.1.6', '192.0.2.2 192.168.1.6'],
  ["never the caller's own address", '192.0.2.1 192.168.1.5', '192.0.2.2 192.168.1.5', '192.0.2.2'],
  ['nor behind one carrier-grade NAT', '192.0.2.1 192.168.1.5', '192.0.2.1 192.168.1.5', '192.0.2.1'],
  ['a home and a cloud: public only', '192.0.2.1 192.168.1.5', '192.0.2.2 10.0.2.6', '192.0.2.2'],
  ['from a public host: public only', '192.0.2.1', '192.0.2.2 10.0.2.6', '192.0.2.2'],
])('%s', (_, own, peer, expected) => {
  expect(endpointsFrom(at(own), at(peer)).map(({ host }) => host)).toEqual(expected.split(' '));
});
