/** The addresses of services in the replicated state. */
import { expect, test } from 'vitest';
import { commandVersion } from '../../../../../src/cluster/state/command.ts';
import { toClusterTime } from '../../../../../src/cluster/state/leases/lease.ts';
import { view } from '../../../../../src/cluster/state/state.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { acquireCommand, cluster, node } from '../../../../support/samples/cluster-state.ts';

const network = '00000000aa';
const HOUR_MS = 3_600_000;
const THIRTEEN = Array.from({ length: 13 }, (_, n) => `s${n}`);

function withNetwork(range: string) {
  const replica = cluster(1);
  replica.expect('acquired', acquireCommand(1));
  const spec = { id: network, name: 'shop', range: toCidr(range), internal: false };
  replica.expect('network-created', { kind: 'network-create', ...spec });
  const start = replica.state.time;
  const at = (hours: number) => toClusterTime(start + hours * HOUR_MS);
  const assign = (names: readonly string[], hours = 0) => {
    const services = names.map((name) => ({ network, name }));
    replica.apply({ kind: 'assign-addresses', nodeId: node(1), services, time: at(hours) });
    return new Map(replica.state.serviceAddresses.map(({ name, address }) => [name, address]));
  };
  /** Runs one replica of the service in a /24, or none. */
  const run = (service: string | null, hours: number) => {
    const addresses = [toIp('10.6.0.18')];
    const containers = service === null ? [] : [{ names: ['c'], addresses, network, service }];
    const gone = service === null ? addresses : [];
    const command = { kind: 'set-names', nodeId: node(1), containers, gone, time: at(hours) } as const;
    expect([replica.apply(command).kind, commandVersion(command)]).toEqual(['names-set', service ? 8 : 6]);
  };
  return { replica, assign, run };
}

test('a /24 has 13 addresses, all in slice 0 behind the DNS address, and a /16 has 253', () => {
  const small = withNetwork('10.6.0.0/24').assign([...THIRTEEN, 'more']);
  expect([...small.keys()]).toEqual(THIRTEEN);
  expect(new Set(small.values())).toEqual(new Set(THIRTEEN.map((_, n) => `10.6.0.${n + 2}`)));
  const large = withNetwork('10.6.0.0/16').assign(Array.from({ length: 300 }, (_, n) => `s${n}`));
  expect(new Set(large.values())).toEqual(new Set(Array.from({ length: 253 }, (_, n) => `10.6.0.${n + 2}`)));
});

test('a service keeps its address without containers, after a repeated request and in a snapshot', () => {
  const { replica, assign } = withNetwork('10.6.0.0/16');
  const first = assign(['api', 'api']);
  expect(assign(['db', 'api'], 24 * 365).get('api')).toBe(first.get('api'));
  expect(replica.fromSnapshot().state.serviceAddresses).toEqual(replica.state.serviceAddresses);
  expect(replica.state.serviceAddresses).toHaveLength(2);
});

test('services get the same addresses in another order, as after a restore of an older snapshot', () => {
  const assigned = (names: readonly string[]) => withNetwork('10.6.0.0/16').assign(names);
  expect(assigned(['api', 'db', 'web'])).toEqual(assigned(['web', 'api', 'db']));
});

test('without a free address, the one that is unused for longest is reassigned, and only after a day', () => {
  const { assign, run } = withNetwork('10.6.0.0/24');
  const before = assign(THIRTEEN);
  for (const [hours, name] of THIRTEEN.toReversed().entries()) run(name, hours);
  // s12 has stopped after one hour and s11 after two. s0 keeps running.
  expect(assign(['new'], 24.9).has('new')).toBe(false);
  const after = assign(['new', 'newer'], 25);
  expect([after.get('new'), after.has('s12'), after.has('newer')]).toEqual([before.get('s12'), false, false]);
  const later = assign(
    Array.from({ length: 20 }, (_, n) => `late${n}`),
    1000,
  );
  expect(later.get('s0')).toBe(before.get('s0'));
});

test('the addresses go with their network, and an unknown network gets none', () => {
  const { replica, assign } = withNetwork('10.6.0.0/16');
  expect(view(replica.state, node(1)).networks).not.toHaveProperty('withServices');
  assign(['api']);
  expect(view(replica.state, node(1)).networks?.withServices).toEqual([network]);
  replica.expect('network-removed', { kind: 'network-remove', id: network });
  expect([replica.state.serviceAddresses, assign(['api']).size]).toEqual([[], 0]);
});

test('a released address is free at once, but that of a running service is not released', () => {
  const { replica, assign, run } = withNetwork('10.6.0.0/24');
  const before = assign(THIRTEEN);
  const release = { kind: 'release-address', network, name: 's3' } as const;
  run('s3', 0);
  expect(replica.apply(release)).toMatchObject({ refusal: { code: 'service-in-use' } });
  run(null, 0);
  replica.expect('address-released', release);
  replica.expect('address-released', release);
  expect(assign(['new']).get('new')).toBe(before.get('s3'));
  expect(commandVersion(release)).toBe(9);
});
