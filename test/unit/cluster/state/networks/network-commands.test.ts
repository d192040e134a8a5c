/** Named networks in the replicated state: ranges, the slots of hosts, and removal. */

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { LEASE_CACHE_FORMAT } from '../../../../../src/cluster/state/leases/lease-cache.ts';
import { hostCapacity, sliceOf } from '../../../../../src/cluster/state/networks/named-network.ts';
import { view } from '../../../../../src/cluster/state/state.ts';
import { NETWORKS_MAX } from '../../../../../src/config/limits.ts';
import { encodeFile } from '../../../../../src/lib/files/state-file.ts';
import { cidrCovers, cidrsOverlap, toCidr } from '../../../../../src/lib/net/cidr.ts';
import { decodeFile } from '../../../../support/decode-file.ts';
import {
  acquireCommand,
  bytesOf,
  cluster,
  configOf,
  joinCommand,
  node,
  type Replica,
} from '../../../../support/samples/cluster-state.ts';

const idOf = (n: number) => n.toString(16).padStart(10, '0');
const create = (n: number, name: string, range: string) =>
  ({ kind: 'network-create', id: idOf(n), name, range: toCidr(range), internal: false }) as const;
const remove = (n: number) => ({ kind: 'network-remove', id: idOf(n) }) as const;
const confirm = (n: number, host: number) =>
  ({ kind: 'network-confirm-removal', id: idOf(n), nodeId: node(host) }) as const;
const removeHost = (host: number, keepsLease: boolean) =>
  ({ kind: 'member-remove', nodeId: node(host), keepsLease }) as const;

function addHost(replica: Replica, n: number): void {
  replica.expect('joined', joinCommand(n));
  replica.expect('acquired', acquireCommand(n));
}

function clusterWithShop(hosts: number): Replica {
  const replica = cluster(hosts);
  for (let n = 1; n <= hosts; n++) replica.expect('acquired', acquireCommand(n));
  replica.expect('network-created', create(1, 'shop', '10.6.0.0/16'));
  return replica;
}

describe('creating a network', () => {
  test('a repeated request returns the same network', () => {
    const replica = clusterWithShop(1);
    replica.expect('network-created', create(1, 'shop', '10.6.0.0/16'));
    expect(replica.state.networks).toHaveLength(1);
  });

  test.each([
    ['a name that is taken', 'shop', '10.7.0.0/16', 'network-exists'],
    ['a range inside another network', 'blog', '10.6.8.0/24', 'network-range-in-use'],
    ['a range inside the shared network', 'blog', '10.5.128.0/20', 'network-range-in-use'],
    ["a range that contains a host's address", 'blog', '192.0.2.0/24', 'network-range-in-use'],
    ['a range with too few subnets for the hosts', 'blog', '10.7.0.0/24', 'network-range-too-small'],
  ])('%s is rejected', (_, name, range, code) => {
    expect(clusterWithShop(16).refused(create(2, name, range))).toBe(code);
  });

  test('a network beyond the limit is refused', () => {
    const replica = clusterWithShop(1);
    for (let n = 2; n <= NETWORKS_MAX; n++)
      replica.expect('network-created', create(n, `n${n}`, `10.7.${n}.0/24`));
    expect(replica.refused(create(999, 'last', '10.8.0.0/16'))).toBe('too-many-networks');
  });

  test('the shared network cannot be moved onto a named network', () => {
    const config = configOf('{"Network":"10.4.0.0/14"}');
    const change = { kind: 'set-config', expectedRevision: 1, config, moveLeases: true } as const;
    expect(clusterWithShop(1).refused(change)).toBe('network-range-in-use');
  });
});

describe('host slots in named networks', () => {
  test('a slot stays reserved while its host has a lease, and is reused afterwards', () => {
    const replica = clusterWithShop(3);
    replica.expect('member-removed', removeHost(1, true));
    replica.expect('member-removed', removeHost(2, false));
    addHost(replica, 4);
    addHost(replica, 5);
    expect([1, 2, 3, 4, 5].map((n) => replica.state.slots.get(node(n)))).toEqual([1, undefined, 3, 2, 4]);
  });

  test("the subnets of different slots lie in the network's range and do not overlap", async () => {
    const slot = fc.integer({ min: 1, max: 300 });
    await fc.assert(
      fc.property(fc.integer({ min: 12, max: 24 }), slot, slot, (length, a, b) => {
        const range = toCidr(`10.16.0.0/${length}`);
        const [first, second] = [sliceOf(range, a), sliceOf(range, b)];
        expect(first !== null && cidrCovers(range, first)).toBe(a <= hostCapacity(range));
        if (first !== null && second !== null) expect(cidrsOverlap(first, second)).toBe(a === b);
      }),
    );
    expect(sliceOf(toCidr('10.6.0.0/16'), 3)).toBe('10.6.3.0/24');
  });
});

describe('removing a network', () => {
  test('frees the name at once, and frees the range once every host has confirmed the removal or left', () => {
    const replica = clusterWithShop(3);
    replica.expect('network-removed', remove(1));
    replica.expect('network-created', create(2, 'shop', '10.7.0.0/16'));
    for (const host of [1, 2]) replica.expect('network-removed', confirm(1, host));
    replica.expect('network-removed', remove(1));
    expect(replica.state.networks[0]?.removingOn).toEqual([node(3)]);
    expect(replica.refused(create(3, 'blog', '10.6.0.0/16'))).toBe('network-range-in-use');
    replica.expect('member-removed', removeHost(3, false));
    replica.expect('network-created', create(3, 'blog', '10.6.0.0/16'));
  });

  test('a host cannot remove a network by confirming a removal that nobody started', () => {
    const replica = clusterWithShop(1);
    replica.expect('network-removed', confirm(1, 1));
    expect(replica.state.networks).toHaveLength(1);
  });

  test('after the last network is gone, snapshots have no trace of networks', () => {
    const replica = clusterWithShop(1);
    replica.expect('network-removed', remove(1));
    replica.expect('network-removed', confirm(1, 1));
    expect(new TextDecoder().decode(bytesOf(replica.machine))).not.toMatch(/"networks"|"slots"/);
    expect(view(replica.state, node(1))).not.toHaveProperty('networks');
  });
});

test('networks and slots survive a snapshot and the lease cache', () => {
  const replica = clusterWithShop(2);
  expect(replica.fromSnapshot().state).toEqual(replica.state);
  const snapshot = view(replica.state, node(2));
  expect(snapshot.networks?.slots).toContainEqual({ nodeId: node(2), slot: 2 });
  const cache = { clusterId: 'c', epoch: 1, nodeId: node(2), snapshot };
  expect(decodeFile(LEASE_CACHE_FORMAT, Buffer.from(encodeFile(LEASE_CACHE_FORMAT, cache)))).toEqual(cache);
});
