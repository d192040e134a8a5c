/** What a faulty learner can use up with commands that it may send, as docs/reference/security.md lists it. */
import { expect, test } from 'vitest';
import type { Proposal } from '../../../../src/cluster/state/command.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { authorize } from '../../../../src/cluster/state/permissions.ts';
import { NAMES_PER_CONTAINER_MAX, SERVICE_REUSE_MS, SERVICES_MAX } from '../../../../src/config/limits.ts';
import { type Cidr, cidrBase, toCidr } from '../../../../src/lib/net/cidr.ts';
import { ipAdd } from '../../../../src/lib/net/ip.ts';
import { acquireCommand, cluster, node, type Replica } from '../../../support/samples/cluster-state.ts';

const LEARNER = 2;
const OTHER = 3;
const REMOVAL = { kind: 'member-remove', nodeId: node(LEARNER), keepsLease: false } as const;

/** Applies a command that the leader accepts from the learner. False if the state machine refuses it. */
function sendAsLearner(replica: Replica, command: Proposal): boolean {
  expect(authorize(command, { nodeId: node(LEARNER), role: 'learner' })).toBeNull();
  return replica.apply(command).kind !== 'refused';
}

function subnetOf(replica: Replica, host: number): Cidr {
  return replica.expect('acquired', acquireCommand(host)).lease.subnet ?? expect.unreachable();
}

test("all service addresses, which return a day after they were last used or by a voter's command", () => {
  const replica = cluster(3);
  replica.apply({ kind: 'raise-level', featureLevel: 8 });
  const networks = Array.from({ length: 10 }, (_, at) => `000000000${at}`);
  for (const [at, id] of networks.entries()) {
    const range = toCidr(`10.${100 + at}.0.0/16`);
    replica.apply({ kind: 'network-create', id, name: `net-${at}`, range, internal: false });
  }
  const [network = '', ...others] = networks;
  const getsAddress = (name: string, time = 0): boolean => {
    const services = [{ network, name }];
    replica.apply({ kind: 'assign-addresses', nodeId: node(OTHER), services, time: toClusterTime(time) });
    return replica.state.serviceAddresses.some((each) => each.name === name);
  };
  expect(getsAddress('old')).toBe(true);
  const [old] = replica.state.serviceAddresses;

  // It needs no container for that, and leaves the first network alone.
  for (const id of others) {
    const services = Array.from({ length: 253 }, (_, at) => ({ network: id, name: `s${at}` }));
    sendAsLearner(replica, { kind: 'assign-addresses', nodeId: node(LEARNER), services });
  }
  expect(replica.state.serviceAddresses).toHaveLength(SERVICES_MAX);
  expect(replica.state.serviceAddresses).toContainEqual(old);

  replica.expect('member-removed', REMOVAL);
  expect(getsAddress('new')).toBe(false);
  replica.apply({ kind: 'release-address', network: others[0] ?? '', name: 's0' });
  expect(getsAddress('new')).toBe(true);
  expect([getsAddress('later'), getsAddress('later', SERVICE_REUSE_MS)]).toEqual([false, true]);
});

test('the space for names, until it is removed', () => {
  const replica = cluster(3);
  replica.apply({ kind: 'raise-level', featureLevel: 8 });
  const [own, other] = [subnetOf(replica, LEARNER), subnetOf(replica, OTHER)];
  const alias = `${'a'.repeat(62)}.`.repeat(4).slice(0, -1);
  const announce = (host: number, subnet: Cidr, at: number): Proposal => {
    const names = Array.from({ length: NAMES_PER_CONTAINER_MAX }, () => 'n'.repeat(63));
    const container = { names, aliases: names.map(() => alias), addresses: [ipAdd(cidrBase(subnet), at)] };
    return { kind: 'set-names', nodeId: node(host), containers: [container], gone: [] };
  };
  replica.expect('names-set', announce(OTHER, other, 2));

  for (let at = 2; sendAsLearner(replica, announce(LEARNER, own, at));) at++;
  expect(replica.refused(announce(OTHER, other, 3))).toBe('too-many-names');
  expect(replica.state.names.get(node(OTHER))).toHaveLength(1);

  replica.expect('member-removed', REMOVAL);
  replica.expect('names-set', announce(OTHER, other, 3));
});

test('but no second subnet', () => {
  const replica = cluster(3);
  subnetOf(replica, LEARNER);
  const second = acquireCommand(LEARNER, { requestId: 'second-subnet', wanted: toCidr('10.5.99.0/24') });
  expect(sendAsLearner(replica, second)).toBe(false);
  expect(sendAsLearner(replica, { ...second, wanted: null })).toBe(true);
  expect(replica.state.leases.size).toBe(1);
});
