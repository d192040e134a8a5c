/** From Docker's containers and the log to the catalog, and on to what proxies see and the log is told. */
import { describe, expect, test } from 'vitest';
import { LABEL_ANNOUNCEMENT } from '../../../src/services/announce/label-announcement.ts';
import type { Catalog } from '../../../src/services/catalog/catalog.ts';
import { visibleContainers } from '../../../src/services/discovery/visible-containers.ts';
import { node } from '../../support/samples/cluster-state.ts';
import { catalogOf, container, group, idOf, ROUTED, shopCluster } from '../../support/samples/shop.ts';

const NEAR = container('near', '10.6.1.2');
const SIDECAR = container('app', '', { owner: 'near' });

function withFarContainer(level = 8) {
  const shop = shopCluster(3, level);
  shop.apply({ kind: 'set-labels', nodeId: node(3), groups: [group('far', '10.6.3.2')] });
  return shop;
}

const { state } = withFarContainer().log;
const listed = ({ hosts }: Catalog) => visibleContainers(hosts).containers.map(({ name }) => name);
const reported = (catalog: Catalog, progress = {}) =>
  LABEL_ANNOUNCEMENT.problems(catalog, { error: null, ...progress }).map(({ text }) => text);

describe('the catalog', () => {
  test('stays the same object without a change, and so does an unchanged host', () => {
    const previous = catalogOf(state, [NEAR]);
    expect(catalogOf(state, [NEAR], { previous })).toBe(previous);
    expect(catalogOf(state, [], { previous }).hosts[2]).toBe(previous.hosts[2]);
  });

  test("has other hosts' containers before Docker is read, and this host's without the log", () => {
    expect(listed(catalogOf(state, null))).toEqual(['far']);
    expect(listed(catalogOf(state, [NEAR], { state: null }))).toEqual(['near']);
  });

  test('has a container name with a dot as an alias on its named network', () => {
    const { own, local } = catalogOf(state, [container('Tenant.realtime', '10.6.1.2')]);
    expect(own?.containers).toMatchObject([{ aliases: ['tenant.realtime'] }]);
    expect(local).toMatchObject([{ invalidNames: [] }]);
  });
});

describe('proxies', () => {
  test('see containers while DNS is off, although no names are announced', () => {
    const catalog = catalogOf(state, [NEAR], { wantsDns: false });
    expect(listed(catalog)).toEqual(['near', 'far']);
    expect(catalog.own).toMatchObject({ containers: [], ownedNames: [] });
  });

  test.each([
    ['lost', []],
    ['unknown', []],
    ['unverified', ['far']],
    ['agent-gone', ['far']],
  ] as const)('see of a host that is %s: %j', (liveness, names) => {
    expect(listed(catalogOf(state, [], { liveness: new Map([[node(3), liveness]]) }))).toEqual(names);
  });

  test("see a sidecar at its owner's address, until either gets its stop signal", () => {
    const { containers } = visibleContainers(catalogOf(state, [NEAR, SIDECAR]).hosts);
    expect(containers[1]).toMatchObject({ name: 'app', address: '10.6.1.2' });
    expect(listed(catalogOf(state, [NEAR, { ...SIDECAR, isStopping: true }]))).toEqual(['near', 'far']);
    expect(listed(catalogOf(state, [{ ...NEAR, isStopping: true }, SIDECAR]))).toEqual(['far']);
  });

  test('see a container that exposes all ports', () => {
    const wide = container('wide', '10.6.1.2', { ports: ['10000-65535/udp', '80'] });
    expect(catalogOf(state, [wide]).own?.groups[0]?.ports).toContain('80/tcp');
  });

  test('lose no route while labels are being read', () => {
    const unread = container('near', '10.6.1.2', { keepsLabels: false });
    const catalog = catalogOf(state, [unread], { previous: catalogOf(state, [NEAR]) });
    expect([listed(catalog), reported(catalog)]).toEqual([['near', 'far'], []]);
  });

  test.each([
    ['has gone', []],
    ['has another address', [container('near', '10.6.1.3', { keepsLabels: false })]],
  ])("do not see the log's container while labels are being read, if it %s", (_, rest) => {
    const { log, apply } = withFarContainer();
    apply({ kind: 'set-labels', nodeId: node(1), groups: [group('near', '10.6.1.2')] });
    const catalog = catalogOf(log.state, [container('next', '10.6.1.2', { keepsLabels: false }), ...rest]);
    expect([listed(catalog), catalog.own?.groups]).toEqual([['far'], []]);
  });

  test("keep a container under its id when another host repeats that id, and see the other's too", () => {
    const { log, apply } = withFarContainer();
    const before = visibleContainers(catalogOf(log.state, [NEAR]).hosts);
    apply({
      kind: 'set-labels',
      nodeId: node(2),
      groups: [group('far', '10.6.2.2'), group('near', '10.6.2.3')],
    });
    const { containers } = visibleContainers(catalogOf(log.state, [NEAR]).hosts, before);
    const addresses = new Map(containers.map(({ id, address }) => [id, address]));
    expect([addresses.size, addresses.get(idOf('far')), addresses.get(idOf('near'))]).toEqual([
      4,
      '10.6.3.2',
      '10.6.1.2',
    ]);
  });

  test("keep older containers when a newer one exceeds the host's limit", () => {
    const large = Array.from({ length: 17 }, (_, n) =>
      container(`c${n}`, `10.6.1.${n + 2}`, { labels: { 'traefik.a': `${n}`.padEnd(32_000) } }),
    );
    const catalog = catalogOf(state, large);
    expect(listed(catalog).slice(-2)).toEqual(['c15', 'far']);
    expect(reported(catalog)).toEqual([expect.stringMatching(/c16: the labels exceed/)]);
  });
});

describe('status', () => {
  test.each([
    ['the labels exceed', container('x', '10.6.1.3', { labels: { 'traefik.a': 'x'.repeat(33_000) } })],
    ['host networking', container('x', '', { network: 'host' })],
    ['is on no network that shares', container('x', '172.18.0.2', { network: 'private' })],
    [
      'hides the container',
      container('x', '10.6.1.3', { labels: { ...ROUTED, 'io.tsflannel.dns': 'false' } }),
    ],
    ["no address in this host's slice", container('x', '10.6.9.3')],
    ['cannot be inspected', { ...container('x', '10.6.1.3'), details: null }],
  ])('names a container that is left out: %s', (reason, leftOut) => {
    const catalog = catalogOf(state, [leftOut, NEAR]);
    expect(listed(catalog)).toEqual(['near', 'far']);
    expect(reported(catalog)).toEqual([expect.stringMatching(`discover x: .*${reason}`)]);
  });

  test.each([{}, { 'traefik.enable': 'false' }, { ...ROUTED, 'io.tsflannel.dns': 'false' }])(
    'says nothing of a container on another network with the labels %j',
    (labels) => {
      expect(reported(catalogOf(state, [container('x', '', { network: 'host', labels })]))).toEqual([]);
    },
  );

  test('reports a failed announcement', () => {
    expect(reported(catalogOf(state, [NEAR, SIDECAR]), { error: new Error('No luck.') })).toEqual([
      expect.stringContaining('No luck.'),
    ]);
  });
});

describe('the announcement of labels', () => {
  const many = Array.from({ length: 200 }, (_, n) =>
    container(`c${n}`, `10.6.1.${n + 3}`, { labels: { 'traefik.rule': `${n % 100}` } }),
  );
  const plan = (containers: typeof many, at = state) =>
    LABEL_ANNOUNCEMENT.plan(node(1), catalogOf(at, containers), at);

  test('holds only the container that has changed', () => {
    const { log, apply } = withFarContainer(9);
    for (const proposal of plan(many, log.state)) apply(proposal);
    expect(plan(many, log.state)).toEqual([]);
    expect(plan([...many.slice(1), NEAR], log.state)).toMatchObject([
      { groups: [{ containers: [{ name: 'near' }] }], gone: [{ id: idOf('c0') }] },
    ]);
  });
});
