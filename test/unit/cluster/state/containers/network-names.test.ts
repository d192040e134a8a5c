/** The DNS names of containers on named networks in the replicated state. */
import { expect, test } from 'vitest';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { acquireCommand, cluster, node } from '../../../../support/samples/cluster-state.ts';

const id = '00000000aa';

test('a host can announce names only in its own slice of a network, and they survive a snapshot', () => {
  const replica = cluster(2);
  for (const n of [1, 2]) replica.expect('acquired', acquireCommand(n));
  replica.expect('network-created', {
    kind: 'network-create',
    id,
    name: 'shop',
    range: toCidr('10.6.0.0/16'),
    internal: false,
  });
  const announce = (address: string, network?: string) =>
    ({
      kind: 'set-names',
      nodeId: node(1),
      gone: [],
      containers: [{ names: ['db'], addresses: [toIp(address)], ...(network && { network }) }],
    }) as const;
  for (const wrong of [
    announce('10.6.2.2', id),
    announce('10.5.1.2', id),
    announce('10.6.1.2'),
    announce('10.6.1.2', '00000000bb'),
  ])
    replica.expect('refused', wrong);
  replica.expect('names-set', { ...announce('10.6.1.2', id), services: [`db..${id}`] });
  const { names, services } = replica.fromSnapshot().state;
  expect(names.get(node(1))).toEqual([{ names: ['db'], addresses: ['10.6.1.2'], network: id }]);
  expect(services.get(node(1))).toEqual([`db..${id}`]);
});
