/** A restored state knows hosts 1 and 2, of which 2 is dead. Hosts 3 and 4 joined after the snapshot. */
import { expect, test } from 'vitest';
import {
  type FormerPlace,
  withFormerPlace,
  withRestoringHost,
} from '../../../../../src/cluster/state/leases/former-place.ts';
import { type ClusterState, ownLease } from '../../../../../src/cluster/state/state.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import {
  acquireCommand,
  attributes,
  cluster,
  node,
  type Replica,
} from '../../../../support/samples/cluster-state.ts';

function restored(range = '10.6.0.0/16'): Replica {
  const replica = cluster(4);
  for (const n of [1, 2]) replica.expect('acquired', acquireCommand(n));
  replica.expect('network-created', {
    kind: 'network-create',
    id: '0000000001',
    name: 'shop',
    range: toCidr(range),
    internal: false,
  });
  replica.expect('member-removed', { kind: 'member-remove', nodeId: node(2), keepsLease: true });
  return replica;
}

function former(n: number): FormerPlace {
  const replica = cluster(n);
  const { lease } = replica.expect('acquired', acquireCommand(n, { wanted: toCidr(`10.5.${n}.0/24`) }));
  return { lastLease: lease, lastSlot: n };
}

const request = (n: number, at = n) =>
  acquireCommand(n, { attributes: attributes(at), previous: [toCidr(`10.5.${n}.0/24`)] });
const placeOf = (state: ClusterState, n: number) => [
  ownLease(state, node(n))?.subnet,
  state.slots.get(node(n)),
];

test("a host at a dead host's address keeps its own subnet and slot", () => {
  const replica = restored();
  replica.expect('acquired', withFormerPlace(replica.state, request(4, 2), former(4)));
  expect(placeOf(replica.state, 4)).toEqual(['10.5.4.0/24', 4]);
});

test('a host whose subnet and slot are taken gets free ones', () => {
  const replica = restored();
  replica.expect('acquired', withFormerPlace(replica.state, request(3), former(1)));
  expect(placeOf(replica.state, 3)).toEqual(['10.5.3.0/24', 3]);
});

test.each([1, 16])('a request for slot %i, which is taken or has no slice, is ignored', (slot) => {
  const replica = restored('10.6.0.0/24');
  replica.expect('acquired', { ...request(3), slot });
  expect(placeOf(replica.state, 3)).toEqual(['10.5.3.0/24', 3]);
});

test('a new machine that restores leaves the next subnets and slots free, and an old one keeps its own', () => {
  const { state } = restored();
  const fresh = withRestoringHost(state, acquireCommand(4), { lastLease: null, lastSlot: null });
  expect(placeOf(fresh, 4)).toEqual(['10.5.255.0/24', 15]);
  expect(placeOf(withRestoringHost(state, request(4, 2), former(4)), 4)).toEqual(['10.5.4.0/24', 4]);
});
