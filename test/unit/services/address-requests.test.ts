/** Which containers get a network's 253 service addresses when there are too few. */
import { expect, test } from 'vitest';
import { toClusterTime } from '../../../src/cluster/state/leases/lease.ts';
import { assignAddresses } from '../../../src/cluster/state/networks/service-addresses.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { addressRequests } from '../../../src/services/announce/address-requests.ts';
import type { LocalContainer } from '../../../src/services/catalog/local/local-container.ts';
import { cluster, DAY_MS } from '../../support/samples/cluster-state.ts';
import { locals } from '../../support/samples/services.ts';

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

const requestsFor = (local: readonly LocalContainer[], state: ClusterState) =>
  addressRequests(local, state, []);

/** The state once a host with these containers has nothing more to request. */
function settled(state: ClusterState, local: readonly LocalContainer[]): ClusterState {
  const requests = requestsFor(local, state);
  return requests.length === 0
    ? state
    : settled({ ...state, serviceAddresses: assignAddresses(state, requests) }, local);
}

const FULL = settled(EMPTY, containers(300, 'running'));
const TWO_DAYS_LATER = { ...FULL, time: toClusterTime(2 * DAY_MS) };
const API = [{ network, name: 'api-0' }];

test('exited containers take no address from another service', () => {
  expect(FULL.serviceAddresses).toHaveLength(253);
  expect(requestsFor(containers(300, 'exited'), TWO_DAYS_LATER)).toEqual([]);
});

test.for(['exited', 'created'] as const)('300 %s containers leave addresses for new services', (status) => {
  const state = settled(TWO_DAYS_LATER, containers(300, status));
  expect(requestsFor(containers(1, 'running', 'api'), state)).toEqual(API);
  expect(requestsFor(containers(1, 'created', 'api'), state)).toEqual(API);
});

test.for(['exited', 'created'] as const)(
  'a running container gets a freed address before %s ones',
  (status) => {
    const state = { ...FULL, serviceAddresses: FULL.serviceAddresses.slice(1) };
    const stopped = containers(300, status);
    expect(requestsFor([...stopped, ...containers(1, 'running', 'api')], state)).toEqual(API);

    const otherHost = { containers: [{ names: ['api'], addresses: [], network, service: 'api-0' }] };
    expect(addressRequests(stopped, state, [otherHost])).toEqual([]);
    expect(addressRequests(stopped, state, [])).toHaveLength(1);
  },
);

test.for(['exited', 'created'] as const)('%s containers get all free addresses', (status) => {
  expect(settled(EMPTY, containers(300, status)).serviceAddresses).toHaveLength(253);
});

test('a service with several containers is requested once', () => {
  const replicas = (['running', 'running', 'exited'] as const).flatMap((status) =>
    containers(1, status, 'api'),
  );
  expect(requestsFor(replicas, EMPTY)).toEqual(API);
});
