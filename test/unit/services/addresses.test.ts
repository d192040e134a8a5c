/** Services: which containers are replicas, which replicas get connections, and what the names mean. */

import { describe, expect, test } from 'vitest';
import type { NamedContainer } from '../../../src/cluster/state/containers/names.ts';
import { ownedNameKey } from '../../../src/cluster/state/containers/names.ts';
import { toClusterTime } from '../../../src/cluster/state/leases/lease.ts';
import { bridgeOf } from '../../../src/cluster/state/networks/named-network.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { listedSummary } from '../../../src/runtime/containers/container-summary.ts';
import type { EngineContainer } from '../../../src/runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../src/runtime/engine/engine.ts';
import { labelProblems } from '../../../src/services/announce/service-label-problems.ts';
import type { CatalogHost } from '../../../src/services/catalog/catalog.ts';
import { localContainers } from '../../../src/services/catalog/local/local-containers.ts';
import { localServices, published } from '../../../src/services/catalog/local/published.ts';
import { activeReplicas, servicesOf } from '../../../src/services/catalog/services.ts';
import { Directory } from '../../../src/services/dns/resolve/directory.ts';
import { UNLISTED_CONTAINER } from '../../../src/services/dns/resolve/lookup.ts';
import { resolveQualified, resolveShort } from '../../../src/services/dns/resolve/network-lookup.ts';
import { addressesOf } from '../../../src/services/dns/resolve/target.ts';
import { node } from '../../support/samples/cluster-state.ts';
import { named } from '../../support/samples/services.ts';

const [SHOP, BLOG] = ['00000000a1', '00000000b2'];
const NETWORKS = [
  {
    id: SHOP,
    name: 'shop',
    internal: false,
    range: toCidr('10.6.0.0/24'),
    slice: toCidr('10.6.0.16/28'),
    gateway: toIp('10.6.0.17'),
  },
];
const assigned = (network: string, name: string, address: string) => ({
  network,
  name,
  address: toIp(address),
  unusedSince: toClusterTime(0),
});
const ADDRESSES = [assigned(SHOP, 'backend', '10.6.0.7'), assigned(BLOG, 'backend', '10.7.0.9')];

const replica = (name: string, address: string, more: Partial<NamedContainer> = {}) =>
  named(name, address, { network: address.startsWith('10.6') ? SHOP : BLOG, service: 'backend', ...more });

function host(
  n: number,
  containers: readonly NamedContainer[],
  more: Partial<CatalogHost> = {},
): CatalogHost {
  return {
    nodeId: node(n),
    names: [`h${n}`],
    addresses: [],
    isOwn: n === 1,
    isDrained: false,
    memberName: `h${n}`,
    liveness: 'up',
    groups: [],
    identities: [],
    publications: [],
    containers,
    ownedNames: [],
    ...more,
  };
}

test('a replica with a drawback gets connections only while no better one exists', () => {
  const hosts = [
    host(1, [replica('good', '10.6.1.2')]),
    host(2, [replica('unverified', '10.6.2.2')], { liveness: 'unverified' }),
    host(5, [replica('agentless', '10.6.5.2')], { liveness: 'agent-gone' }),
    host(3, [replica('unhealthy', '10.6.3.2', { healthy: false })]),
    host(4, [replica('unreachable', '10.6.4.2')], { liveness: 'lost' }),
    host(6, [replica('lost', '10.6.6.2')], { liveness: 'lost' }),
  ];
  const active = [0, 1, 3, 4, 6].map((first) =>
    servicesOf(ADDRESSES, hosts.slice(first))
      .flatMap(activeReplicas)
      .map(({ container }) => container?.names[0]),
  );
  expect(active).toEqual([['good'], ['unverified', 'agentless'], ['unhealthy'], ['unreachable', 'lost'], []]);
});

describe('the name of a service', () => {
  function resolve(
    hosts: readonly CatalogHost[],
    networks: readonly string[],
    name: string,
    project: string | null = null,
  ) {
    const directory = new Directory(hosts, NETWORKS, servicesOf(ADDRESSES, hosts));
    const client = { ...UNLISTED_CONTAINER, isOnNetwork: networks.length === 0, networks, project };
    const scope = { directory, isLocal: () => false, allowsCrossProject: true };
    const targets = name.includes('.')
      ? resolveQualified(directory, client, name)
      : resolveShort(scope, client, name);
    return targets?.flatMap(addressesOf).join() ?? 'upstream';
  }
  const remembering = [host(1, [], { ownedNames: [`backend.store.${SHOP}`, `backend.press.${BLOG}`] })];

  test('resolves on its own network only, in all forms, also without a container', () => {
    for (const name of [
      'backend',
      ...['', 'shop.', 'store.'].map((part) => `backend.${part}tsflannel.internal`),
    ])
      expect([name, resolve(remembering, [SHOP], name)]).toEqual([name, '10.6.0.7']);
    expect(resolve(remembering, [], 'backend')).toBe('upstream');
    expect(resolve(remembering, [BLOG], 'backend.shop.tsflannel.internal')).toBe('');
  });

  test("on two networks is that of the client's project, or of common replicas, and never a guess", () => {
    const both = [SHOP, BLOG];
    expect([resolve(remembering, both, 'backend', 'press'), resolve(remembering, both, 'backend')]).toEqual([
      '10.7.0.9',
      '',
    ]);
    const [api, other] = [replica('api', '10.6.1.2'), replica('other', '10.7.1.2')];
    expect(resolve([host(1, [api, other])], both, 'backend')).toBe('');
    expect(resolve([host(1, [api, { ...other, names: ['api'] }])], both, 'backend')).toBe('10.6.0.7');
  });

  test('does not take the place of a running container of that name', () => {
    const hosts = [host(2, [named('backend', '10.6.2.2', { network: SHOP })])];
    expect(resolve(hosts, [SHOP], 'backend')).toBe('10.6.2.2');
  });
});

describe('the label', () => {
  function local(label: string, more: Partial<EngineContainer> = {}) {
    const container: EngineContainer = {
      id: 'c'.repeat(64),
      name: 'shop-api-1',
      state: 'running',
      labelPrefixes: [],
      networkOwner: null,
      endpoints: [{ network: 'id', addresses: [toIp('10.6.0.18')], aliases: ['api'], links: [] }],
      details: null,
      ...more,
      labels: { 'io.tsflannel.service': label, ...more.labels },
    };
    const network = { id: 'id', name: 'shop', subnets: [], device: bridgeOf({ id: SHOP }) };
    return localContainers([container], [network as unknown as EngineNetwork], [], NETWORKS);
  }
  const reported = (containers: ReturnType<typeof local>, addresses = ADDRESSES, hasDns = true) =>
    labelProblems(containers, {
      services: servicesOf(addresses, []),
      hosts: [],
      networks: NETWORKS,
      hasDns,
    })
      .map(({ text }) => text)
      .join();

  test('spaces around the value, which a label file may have, are ignored', () => {
    expect(local('backend ')[0]?.service).toBe('backend');
  });

  test('makes a replica, in any case of letters, which is withdrawn while it stops', () => {
    expect(published(local('Backend'))).toEqual([expect.objectContaining({ service: 'backend' })]);
    expect(published(local('backend', { isStopping: true }))).toMatchObject([{ healthy: false }]);
    expect(published(local('', { isStopping: true }))[0]).not.toHaveProperty('healthy');
    expect(localServices(local('backend', { state: 'stopped' }))).toEqual([
      { network: SHOP, name: 'backend' },
    ]);
    expect(reported(local('backend'))).toBe('');
  });

  test("may be the container's own Compose service", () => {
    const containers = local('api', { labels: { 'com.docker.compose.service': 'API' } });
    const services = servicesOf([assigned(SHOP, 'api', '10.6.0.8')], [host(1, published(containers))]);
    expect(services.flatMap(activeReplicas)).toHaveLength(1);
    expect(labelProblems(containers, { services, hosts: [], networks: NETWORKS, hasDns: true })).toEqual([]);
  });

  test('is ignored silently on a container of "compose run"', () => {
    const containers = local('backend', { labels: { 'com.docker.compose.oneoff': 'True' } });
    expect([localServices(containers), reported(containers)]).toEqual([[], '']);
  });

  test.each([
    ['my.api', {}, 'not a valid service name'],
    ['x'.repeat(64), {}, 'not a valid service name'],
    ['api', {}, 'Docker resolves it to that container'],
    ['backend', { endpoints: [] }, 'only on named networks'],
    ['backend', { labels: { 'io.tsflannel.dns': 'false' } }, 'io.tsflannel.dns'],
  ])('%s with %j is reported, and makes no service', (label, more, reason) => {
    expect([localServices(local(label, more)), reported(local(label, more))]).toEqual([
      [],
      expect.stringContaining(reason),
    ]);
  });

  test('is on a container that awaits its start only while that is created or restarting', () => {
    const awaitsStart = (State: string) =>
      local('backend', { state: 'stopped', summary: listedSummary({ State }) })[0]?.awaitsStart;
    expect(['created', 'restarting', 'exited', 'dead'].filter(awaitsStart)).toEqual([
      'created',
      'restarting',
    ]);
  });

  test('is reported with the host that has the most services on the full network, running or not', () => {
    const names = Array.from({ length: 13 }, (_, n) => `s${n}`);
    const addresses = [SHOP, BLOG].flatMap((id) =>
      names.map((name, n) => assigned(id, name, `10.6.0.${n + 2}`)),
    );
    const hosts = [
      host(1, [replica('api', '10.6.1.2', { service: 's0' })]),
      host(2, [], { ownedNames: names.map((name) => ownedNameKey('', name, BLOG)) }),
      host(3, [], { ownedNames: names.slice(1).map((name) => ownedNameKey('ci', name, SHOP)) }),
    ];
    const facts = {
      services: servicesOf(addresses, hosts),
      hosts,
      networks: NETWORKS,
      isWithheld: false,
      hasDns: true,
    };
    expect(labelProblems(local('new'), facts)[0]?.text).toContain('Host h3 holds the most, at least 12.');
  });

  test('is reported while no address is left or DNS is off', () => {
    const full = Array.from({ length: 13 }, (_, n) => assigned(SHOP, `s${n}`, `10.6.0.${n + 2}`));
    expect(reported(local('new'), full)).toContain('no service address is left');
    expect(reported(local('new'), full.slice(1))).toBe('');
    expect(reported(local('backend'), ADDRESSES, false)).toContain('DNS is turned off');
  });
});
