import { describe, expect, test } from 'vitest';
import type { TargetState } from '../../../../src/api/ports.ts';
import type { CatalogHost } from '../../../../src/services/catalog/catalog.ts';
import { activeTargets, portsClosingWith, type Target } from '../../../../src/services/ports/targets.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { host } from '../../../support/samples/services.ts';
import { catalogOf, shopCluster } from '../../../support/samples/shop.ts';
import { catalogWith, clusterWith, type HostChanges, planOf, published, READY } from './samples.ts';

describe('the state of a target', () => {
  test.each<[TargetState, string, Partial<CatalogHost>, boolean]>([
    ['ready', 'its container is', READY, true],
    ['ready', 'its path is unverified', { ...READY, liveness: 'unverified' }, true],
    ['unhealthy', 'its container is', published('unhealthy'), true],
    ['unpublished', 'it publishes only another port', published('ready', '80/udp'), true],
    ['unknown', 'its agent is gone', { ...READY, liveness: 'agent-gone' }, true],
    ['unknown', 'it is lost but responds through the tunnel', { ...READY, liveness: 'lost' }, true],
    ['no-tunnel', 'it is up but does not respond through the tunnel', READY, false],
    ['unreachable', 'it is lost and does not respond', { ...READY, liveness: 'lost' }, false],
  ])('is %s if %s', (state, _, change, responds) => {
    const { targets } = planOf(['80', [1], [2]], [{}, change], { unresponsive: responds ? [] : [2] });
    expect(targets).toMatchObject([{ host: { memberName: 'host-2' }, state }]);
  });

  test('is that of the port to which the entry remaps', () => {
    const { targets } = planOf(['8080:80', [1], [2, 3]], [{}, READY, published('ready', '8080/tcp')]);
    expect(targets.map(({ state }) => state)).toEqual(['ready', 'unpublished']);
  });

  test('is no-tunnel without a transit address, except for the entry itself', () => {
    const { targets } = planOf(['80', [1], [1, 2, 3]], [READY, READY, READY], { tunnels: [3] });
    expect(targets.map(({ state }) => state)).toEqual(['ready', 'no-tunnel', 'ready']);
  });
});

describe('the targets that get new connections', () => {
  const target = (name: string, state: TargetState, more: Partial<CatalogHost> = {}): Target => ({
    host: host(name, [], more),
    state,
  });
  const namesOf = (targets: readonly Target[]): readonly string[] =>
    targets.map((each) => each.host.memberName);
  const AGENT_GONE = { liveness: 'agent-gone' } as const;
  const MIXED = [...published('unhealthy', '22/tcp').publications, ...READY.publications];

  /** The best group comes first. */
  const GROUPS: readonly (readonly Target[])[] = [
    [target('ready', 'ready'), target('also ready', 'ready')],
    [target('unverified', 'ready', { liveness: 'unverified' })],
    [target('partial', 'partial')],
    [
      target('drained', 'ready', { isDrained: true }),
      target('drained, partial', 'partial', { isDrained: true }),
    ],
    [target('was ready', 'unknown', { ...AGENT_GONE, publications: MIXED })],
    [
      target('was unhealthy', 'unknown', { ...AGENT_GONE, ...published('unhealthy') }),
      target('lost', 'unknown', { ...READY, liveness: 'lost' }),
    ],
    [target('no tunnel', 'no-tunnel', READY)],
    [target('unpublished', 'unpublished'), target('one address', 'one-address')],
    [target('unreachable', 'unreachable')],
  ];
  const NEVER = [target('unhealthy', 'unhealthy'), target('stopping', 'stopping')];

  test.each(GROUPS.map((group, rank) => [namesOf(group), rank] as const))(
    'are %j if there is no better one',
    (names, rank) => {
      const targets = [...NEVER, ...GROUPS.slice(rank).toReversed().flat()];
      expect(namesOf(activeTargets(targets))).toEqual(names);
    },
  );

  test('are never unhealthy or stopping', () => {
    expect(activeTargets(NEVER)).toEqual([]);
  });

  test('are the entry alone if it is among the best, and not otherwise', () => {
    const beside = (state: TargetState): readonly string[] =>
      namesOf(activeTargets([target('other', 'ready'), target('entry', state, { isOwn: true })]));
    expect([beside('ready'), beside('partial')]).toEqual([['entry'], ['other']]);
  });
});

describe('the ports that close with a host', () => {
  function roles(on: readonly number[], to: readonly number[], changes: HostChanges): readonly string[] {
    const catalog = catalogWith(clusterWith('80', on, to).log.state, changes);
    return [1, 2, 3].map((leaving) => portsClosingWith(catalog, node(leaving))[0]?.role ?? 'none');
  }

  test('are those of the last entry, and of the last target that serves', () => {
    expect(roles([1], [1, 2, 3], [{}, READY, published('unhealthy')])).toEqual(['entry', 'target', 'none']);
  });

  test('are none while another entry and another target are in service', () => {
    expect(roles([1, 2], [2, 3], [{}, READY, READY])).toEqual(['none', 'none', 'none']);
  });

  test.each<Partial<CatalogHost>>([{ isDrained: true }, { liveness: 'lost' }])(
    'do not count on a host with %j',
    (change) => {
      expect(roles([1, 3], [2, 3], [{}, READY, { ...READY, ...change }])).toEqual([
        'entry',
        'target',
        'none',
      ]);
    },
  );

  test('do not name a host that has no role in a port without a serving target', () => {
    expect(roles([1], [2], [])).toEqual(['entry', 'target', 'none']);
  });

  test('are named as in port add, with the role of target for a host that has both', () => {
    const catalog = catalogWith(clusterWith('53/udp', [1], [1]).log.state, []);
    expect(portsClosingWith(catalog, node(1))).toEqual([{ port: '53/udp', role: 'target' }]);
  });

  test('are none in a cluster without forwarded ports', () => {
    expect(portsClosingWith(catalogOf(shopCluster().log.state, []), node(1))).toEqual([]);
  });
});
