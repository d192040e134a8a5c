/** Which containers get a network's 253 service addresses when there are too few. */
import { expect, test } from 'vitest';
import { toClusterTime } from '../../../src/cluster/state/leases/lease.ts';
import { assignAddresses } from '../../../src/cluster/state/networks/service-addresses.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { addressRequests } from '../../../src/services/announce/address-requests.ts';
import type { LocalContainer } from '../../../src/services/catalog/local/local-container.ts';
import { cluster, DAY_MS } from '../cluster/state/samples.ts';
import { locals } from './samples.ts';

const network = '00000000a1';
const EMPTY: ClusterState = {
  ...cluster(1).state,
  networks: [{ id: network, name: 'ci', range: toCidr('10.6.0.0/16'), internal: false, removingOn: [] }],
};

/** Containers with a service each. */
function containers(
  count: number,
  status: 'running' | 'created' | 'exited',
  prefix = 'job',
): readonly LocalContainer[] {
  const sample = locals({ name: prefix })[0] ?? expect.unreachable();
  return Array.from({ length: count }, (_, n) => ({
    ...sample,
    service: `${prefix}-${n}`,
    attachments: [{ network, addresses: [], names: [], aliases: [] }],
    isRunning: status === 'running',
    ...(status === 'created' && { awaitsStart: true }),
  }));
}

/** The state once a host with these containers has nothing more to request. */
function settled(state: ClusterState, local: readonly LocalContainer[]): ClusterState {
  const requests = addressRequests(local, state);
  return requests.length === 0
    ? state
    : settled({ ...state, serviceAddresses: assignAddresses(state, requests) }, local);
}

const FULL = settled(EMPTY, containers(300, 'running'));
const TWO_DAYS_LATER = { ...FULL, time: toClusterTime(2 * DAY_MS) };
const API = [{ network, name: 'api-0' }];

test('exited containers take no address from another service', () => {
  expect(FULL.serviceAddresses).toHaveLength(253);
  expect(addressRequests(containers(300, 'exited'), TWO_DAYS_LATER)).toEqual([]);
});

test.for(['exited', 'created'] as const)('300 %s containers leave addresses for new services', (status) => {
  const state = settled(TWO_DAYS_LATER, containers(300, status));
  expect(addressRequests(containers(1, 'running', 'api'), state)).toEqual(API);
  expect(addressRequests(containers(1, 'created', 'api'), state)).toEqual(API);
});

test('a freed address goes to a running container first, and never to an exited one', () => {
  const state = { ...FULL, serviceAddresses: FULL.serviceAddresses.slice(1) };
  expect(addressRequests(containers(300, 'exited'), state)).toEqual([]);
  expect(addressRequests([...containers(300, 'created'), ...containers(1, 'running', 'api')], state)).toEqual(
    API,
  );
});

test('exited containers get free addresses up to half of the network, and created ones all', () => {
  expect(settled(EMPTY, containers(300, 'exited')).serviceAddresses).toHaveLength(126);
  expect(settled(EMPTY, containers(300, 'created')).serviceAddresses).toHaveLength(253);
});

test('a service with several containers is requested once', () => {
  const replicas = (['running', 'running', 'exited'] as const).flatMap((status) =>
    containers(1, status, 'api'),
  );
  expect(addressRequests(replicas, EMPTY)).toEqual(API);
});
