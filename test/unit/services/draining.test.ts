import { describe, expect, test } from 'vitest';
import { announcedContainers } from '../../../src/agent/extras/applications/container-list.ts';
import type { Container } from '../../../src/api/applications.ts';
import { levelError } from '../../../src/cluster/leader/level-error.ts';
import type { NamedContainer } from '../../../src/cluster/state/containers/names.ts';
import type { LabelGroup } from '../../../src/cluster/state/containers/shared-labels.ts';
import { authorize } from '../../../src/cluster/state/permissions.ts';
import { decodeState, encodeState } from '../../../src/cluster/state/state.ts';
import { drainEffect } from '../../../src/diagnose/drain/drain-effect.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { CT_STATUS, IP_PROTOCOL } from '../../../src/linux/netlink/conntrack/conntrack.ts';
import { destinationsOf, isStranded, mayStrand } from '../../../src/services/addresses/destinations.ts';
import type { CatalogHost, Service } from '../../../src/services/catalog/catalog.ts';
import { visibleContainers } from '../../../src/services/discovery/visible-containers.ts';
import { Directory } from '../../../src/services/dns/resolve/directory.ts';
import { resolveInDomain, targetsToOffer } from '../../../src/services/dns/resolve/lookup.ts';
import { addressesOf } from '../../../src/services/dns/resolve/target.ts';
import { joinCommand, member, node } from '../../support/samples/cluster-state.ts';
import { host, named } from '../../support/samples/services.ts';
import { catalogOf, group, ROUTED, SHOP, shopCluster } from '../../support/samples/shop.ts';

const SERVICE = toIp('10.6.0.2');
const DRAINED = toIp('10.6.1.2');
const OTHER = toIp('10.6.2.2');

function api(address: string, more: Partial<NamedContainer> = {}): NamedContainer {
  return named('api', address, { network: SHOP, service: 'backend', ...more });
}

const drained = host('a', [api(DRAINED)], {
  nodeId: node(1),
  groups: [group('api', DRAINED)],
  isDrained: true,
});
const other = host('b', [api(OTHER)], { nodeId: node(2), groups: [group('api', OTHER)] });

function serviceOn(hosts: readonly CatalogHost[]): Service {
  const replicas = hosts.flatMap((host) => host.containers.map((container) => ({ host, container })));
  return { network: SHOP, name: 'backend', address: SERVICE, replicas, project: null, isShadowed: false };
}

function resolve(hosts: readonly CatalogHost[], name: string): readonly string[] {
  const targets = resolveInDomain(new Directory(hosts).on(SHOP), `${name}.tsflannel.internal`);
  return targetsToOffer(targets, () => 0).flatMap(addressesOf);
}

function isListed(hosts: readonly CatalogHost[]): boolean {
  return visibleContainers(hosts).containers.some(({ address }) => address === DRAINED);
}

/** The effect of draining the first host. `more` are the containers that DNS does not know. */
function effectOf(hosts: readonly CatalogHost[], more: readonly Container[] = [], policy?: 'enforce') {
  const networks = [{ id: SHOP, name: 'shop', internal: false, ...(policy && { policy }) }];
  const inDns = hosts.flatMap(({ nodeId: id, memberName: name, containers }) =>
    announcedContainers(containers, networks).map((each) => ({ ...each, node: { id, name }, stale: false })),
  );
  return drainEffect({ hosts, drained: hosts[0] ?? drained, networks, containers: [...inDns, ...more] });
}

function unnamed(name: string, more: Partial<Container> = {}): Container {
  const unknown = { id: null, image: null, project: null, service: null, health: null, exitCode: null };
  return {
    ...unknown,
    name,
    node: { id: node(1), name: 'a' },
    state: 'running',
    networks: [],
    ports: [],
    stale: false,
    ...more,
  };
}

function starting(shared: LabelGroup): LabelGroup {
  return { ...shared, containers: shared.containers.map((each) => ({ ...each, health: 'starting' })) };
}

describe("a drained host's container", () => {
  test.each<[string, boolean, Partial<CatalogHost>]>([
    ['is healthy', false, {}],
    ['has no agent', false, { liveness: 'agent-gone' }],
    ['is gone', true, { containers: [], groups: [] }],
    [
      'is starting',
      true,
      { containers: [api(OTHER, { healthy: false })], groups: other.groups.map(starting) },
    ],
    ['is unreachable', true, { liveness: 'lost' }],
    ['is not probed yet', true, { liveness: 'unknown' }],
    ['has no verified path', true, { liveness: 'unverified' }],
    ['is drained too', true, { isDrained: true }],
  ])('whose replica %s is in use: %s', (_, isInUse, change) => {
    const hosts = [drained, { ...other, ...change }];
    expect(destinationsOf(serviceOn(hosts)).active.includes(DRAINED)).toBe(isInUse);
    expect(resolve(hosts, 'api').includes(DRAINED)).toBe(isInUse);
    expect(isListed(hosts)).toBe(isInUse);
    expect(effectOf(hosts)).toMatchObject(
      isInUse ? { withdrawn: [], remaining: ['api'] } : { withdrawn: ['api'], remaining: [] },
    );
  });

  test('still resolves with the name of its host', () => {
    expect(resolve([drained, other], 'api.a')).toEqual([DRAINED]);
  });

  test('keeps its connections, also in their handshake, but loses UDP flows without replies', () => {
    const destinations = new Map([[SERVICE, destinationsOf(serviceOn([drained, other]))]]);
    const moves = (protocol: number, status: number): boolean => {
      const entry = { original: { protocol, dst: SERVICE }, reply: { src: DRAINED }, status };
      return isStranded(destinations, entry as Parameters<typeof isStranded>[1]);
    };
    expect(moves(IP_PROTOCOL.tcp, CT_STATUS.seenReply)).toBe(false);
    expect(moves(IP_PROTOCOL.tcp, 0)).toBe(false);
    expect(moves(IP_PROTOCOL.udp, CT_STATUS.seenReply)).toBe(false);
    expect(moves(IP_PROTOCOL.udp, 0)).toBe(true);
  });

  const COMPOSED = { ...ROUTED, 'com.docker.compose.project': 'shop', 'com.docker.compose.service': 'api' };

  test.each<[string, boolean, LabelGroup['labels'], LabelGroup]>([
    ['the same name', false, ROUTED, group('api', OTHER)],
    ['the same Compose service', false, COMPOSED, group('api-2', OTHER, COMPOSED)],
    ['only the same labels', true, ROUTED, group('admin', OTHER)],
    ['another route', true, { ...COMPOSED, 'traefik.rule': 'a' }, group('api', OTHER, COMPOSED)],
    ['another network', true, ROUTED, { ...group('api', OTHER), network: 'aaaaaaaaaa' }],
  ])('beside one with %s is listed for proxies: %s', (_, expected, labels, elsewhere) => {
    const own = { ...drained, containers: [], groups: [group('api', DRAINED, labels)] };
    const hosts = [own, { ...other, containers: [], groups: [elsewhere] }];
    expect(isListed(hosts)).toBe(expected);
    expect(effectOf(hosts, [unnamed('api')]).remaining.includes('api')).toBe(expected);
  });

  test('has no replica in a container of its name in another project', () => {
    const own = host('a', [named('db', DRAINED, { project: 'shop' })], { isDrained: true });
    const beside = (project: string) => effectOf([own, host('b', [named('db', OTHER, { project })])]);
    expect(beside('blog').remaining).toEqual(['db']);
    expect(beside('shop').remaining).toEqual([]);
  });
});

describe('the report of drain', () => {
  const onShop = { network: SHOP, project: 'pg' };
  const between = (here: NamedContainer, there: NamedContainer) =>
    effectOf([
      { ...drained, groups: [], containers: [here] },
      { ...other, groups: [], containers: [there] },
    ]);

  test('lists the names that only the drained container has, but not generated ones', () => {
    const primary = named('pg-db-2 db primary pg2 0123456789ab', DRAINED, onShop);
    expect(between(primary, named('pg-db-1 db pg1', OTHER, onShop))).toMatchObject({
      withdrawn: ['pg-db-2'],
      remaining: ['pg-db-2'],
      missing: [{ names: [{ name: 'primary', network: 'shop' }, { name: 'pg2' }] }],
    });
  });

  test('mentions a numbered name that no replica has, which does not keep its container in use', () => {
    const beside = (names: string) =>
      between(named('pg-db-2 db', DRAINED, onShop), named(names, OTHER, onShop));
    expect(beside('pg-db-1 db')).toMatchObject({ remaining: [], numberedNames: ['pg-db-2'] });
    expect(beside('pg-db-2 db').numberedNames).toEqual([]);
  });

  test('does not count a namesake on another network', () => {
    expect(between(named('db', DRAINED, onShop), named('db', OTHER, { project: 'pg' })).remaining).toEqual([
      'db',
    ]);
  });

  test('lists a service whose label the namesake lacks', () => {
    expect(between(api(DRAINED), named('api', OTHER, { network: SHOP })).missing).toMatchObject([
      { names: [{ name: 'backend' }] },
    ]);
  });

  test('lists running containers without DNS names by their own names, with their published ports', () => {
    const hidden = unnamed('Shop.DB', { ports: [{ protocol: 'tcp', port: 80, hostPort: 8080 }] });
    expect(effectOf([drained, other], [hidden, unnamed('job', { state: 'stopped' })])).toMatchObject({
      remaining: ['Shop.DB'],
      missing: [{ container: 'Shop.DB', ports: ['8080/tcp'] }],
    });
  });

  test('lists a sidecar unless a replica has one too', () => {
    const sidecar = unnamed('exporter', { networkOwner: 'api' });
    const elsewhere = { ...sidecar, node: { id: node(2), name: 'b' } };
    expect(effectOf([drained, other], [sidecar]).remaining).toEqual(['exporter']);
    expect(effectOf([drained, other], [sidecar, elsewhere]).remaining).toEqual([]);
  });

  test('does not count a replica whose policy admits fewer clients', () => {
    const identity = { name: 'api', project: null, service: null };
    const own = { ...drained, identities: [{ ...identity, address: DRAINED, allowFrom: ['/web'] }] };
    const beside = (...allowFrom: readonly string[]) =>
      effectOf([own, { ...other, identities: [{ ...identity, address: OTHER, allowFrom }] }], [], 'enforce');
    expect(beside('/cron').remaining).toEqual(['api']);
    expect(beside('/cron', '/web').remaining).toEqual([]);
  });
});

describe('member-drain', () => {
  const { nodeId, address, port, replicaId } = member(2);
  const drain = { kind: 'member-drain', nodeId, drained: true } as const;

  test('lasts through an update, a rejoin, a join and a snapshot, until the host is resumed', () => {
    const { log, apply } = shopCluster(2, 9);
    const flags = (): readonly boolean[] | null => {
      const restored = decodeState(encodeState(log.state));
      return restored && catalogOf(restored, []).hosts.map(({ isDrained }) => isDrained);
    };
    for (const proposal of [
      drain,
      { kind: 'member-update', nodeId, name: 'renamed', address, port },
      { kind: 'rejoin', requestId: 'rejoin-2', nodeId, retired: replicaId },
      joinCommand(2, { requestId: 'join-again' }),
    ] as const) {
      expect(apply(proposal).kind).not.toBe('refused');
      expect(flags(), proposal.kind).toEqual([false, true]);
    }
    apply({ ...drain, drained: false });
    expect(flags()).toEqual([false, false]);
  });

  test('may come from a learner only for itself', () => {
    expect(authorize(drain, { nodeId, role: 'learner' })).toBeNull();
    expect(authorize(drain, { nodeId: node(3), role: 'learner' })?.code).toBe('not-yours');
  });

  test('names the outdated hosts', () => {
    expect(levelError(drain, [{ name: 'db-1', isOutdated: true, isResponding: true }]).text).toBe(
      'This command needs a newer version of tsflannel (feature level 9) on db-1.',
    );
  });
});

test.for([
  ['a UDP flow without replies', IP_PROTOCOL.udp, 0, true],
  ['a UDP flow with replies', IP_PROTOCOL.udp, CT_STATUS.seenReply, false],
  ['a TCP handshake', IP_PROTOCOL.tcp, 0, false],
  ['a TCP connection', IP_PROTOCOL.tcp, CT_STATUS.seenReply, false],
] as const)(
  'when a preferred local replica returns, %s moves only if it is one-way UDP',
  ([, protocol, status, moves]) => {
    const preferring = { ...drained, isDrained: false, isOwn: true, preferringLocal: [DRAINED] };
    const destinations = destinationsOf(serviceOn([preferring, other]));
    const entry = { original: { protocol, dst: SERVICE }, reply: { src: OTHER }, status };
    expect(destinations.active).toEqual([DRAINED]);
    expect(mayStrand(destinationsOf(serviceOn([other])), destinations)).toBe(true);
    expect(isStranded(new Map([[SERVICE, destinations]]), entry as Parameters<typeof isStranded>[1])).toBe(
      moves,
    );
  },
);
