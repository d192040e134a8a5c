import { describe, expect, test } from 'vitest';
import { rangeText } from '../../../../src/config/ports.ts';
import { entryTables } from '../../../../src/services/ports/entry-table.ts';
import type { PortPlan } from '../../../../src/services/ports/plan.ts';
import { clusterPorts, containerPorts, portUses } from '../../../../src/services/ports/port-uses.ts';
import { entryStatus } from '../../../../src/services/ports/verdicts.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { networkConfig } from '../../../support/samples/leases.ts';
import { catalogOf, shopCluster } from '../../../support/samples/shop.ts';
import {
  far,
  type HostChanges,
  planOf,
  plansOf,
  published,
  publisher,
  READY,
  range,
  use,
} from './samples.ts';

const DRAINED = { ...READY, isDrained: true };
const SICK = published('unhealthy');
const AGENT_GONE = { ...READY, liveness: 'agent-gone' } as const;

/** The rules that a plan adds to a chain of the entry's table. */
function rulesOf({ forwards }: PortPlan, chain: string): readonly string[] {
  const { rules = [] } = entryTables(forwards, [])[0]?.chains.find(({ name }) => name === chain) ?? {};
  return rules.filter((rule) => !rule.endsWith(' accept'));
}

describe('an entry that is one of three targets', () => {
  test.each<[string, HostChanges, readonly number[], string]>([
    ['serves the port itself', [READY, READY, READY], [1], 'served'],
    ['uses the others while it is drained', [DRAINED, READY, READY], [2, 3], 'served'],
    ['uses a drained host if no other is ready', [{}, DRAINED, SICK], [2], 'served'],
    ['avoids a lost host', [{}, { ...READY, liveness: 'lost' }, DRAINED], [3], 'served'],
    ['avoids a host without an agent', [{}, AGENT_GONE, READY], [3], 'served'],
    ['uses that host if no other is ready', [{}, AGENT_GONE, SICK], [2], 'unknown'],
    ['refuses if none is healthy', [SICK, published('stopping'), SICK], [], 'unserved'],
  ])('%s', (_, changes, active, state) => {
    const plan = planOf(['80', [1], [1, 2, 3]], changes);
    expect(plan.active.map(({ host }) => host.nodeId)).toEqual(active.map(node));
    expect(entryStatus(plan, 8472).state).toBe(state);
  });

  test.each<[string, HostChanges, readonly string[]]>([
    ['the best other target', [READY, DRAINED, READY], [`tcp dport 80 dnat to ${far(3)}`]],
    ['no host that does not serve the port', [READY, {}, AGENT_GONE], []],
  ])("leaves its own container to Docker's rule, and falls back to %s", (_, changes, fallback) => {
    const plan = planOf(['80', [1], [1, 2, 3]], changes);
    expect(rulesOf(plan, 'tsf-before-docker')).toEqual([]);
    expect(rulesOf(plan, 'tsf-after-docker')).toEqual(fallback);
  });
});

describe('the rules of a port with other hosts as targets', () => {
  test.each<[string, string, HostChanges, string]>([
    ['lead to the one that is ready', '80', [{}, {}, READY], `tcp dport 80 dnat to ${far(3)}`],
    ['remap the port', '8080:80', [{}, READY], `tcp dport 8080 dnat to ${far(2)}:80`],
    ['refuse clients if none is healthy', '80', [{}, SICK, SICK], 'tcp dport 80 goto tsf-refuse'],
    [
      'spread clients by their addresses',
      '80',
      [{}, READY, READY],
      'tcp dport 80 dnat to jhash ip saddr mod 2 seed 0x1 map @tsf-targets-tcp-80',
    ],
  ])('%s', (_, port, changes, rule) => {
    const plan = planOf([port, [1], [2, 3]], changes);
    expect(rulesOf(plan, 'tsf-before-docker')).toEqual([rule]);
    expect(rulesOf(plan, 'tsf-after-docker')).toEqual([]);
  });

  test.each<[string, string, readonly number[], HostChanges, number]>([
    ['retry a refused connection if one of several targets serves', '80', [2, 3], [{}, READY], 1],
    ['pass on the refusal of the only target', '80', [2], [{}, READY], 0],
    ['pass on the refusal if no target serves', '80', [2, 3], [], 0],
    ['retry no UDP', '80/udp', [2, 3], [{}, published('ready', '80/udp')], 0],
  ])('%s', (_, port, to, changes, retries) => {
    expect(rulesOf(planOf([port, [1], to], changes), 'tsf-refusals')).toHaveLength(retries);
  });

  test('do not exist on a host that is not its entry', () => {
    expect(plansOf(['80', [2], [1]], [READY])).toEqual([]);
    expect(entryTables([], [])).toEqual([]);
  });
});

test.each<[string, 'continues' | 'loses', HostChanges[number]]>([
  ['drained', 'continues', DRAINED],
  ['unhealthy', 'continues', SICK],
  ['stopping', 'continues', published('stopping')],
  ['without an agent', 'continues', AGENT_GONE],
  ['without a container', 'loses', {}],
  ['published on one address', 'loses', published('one-address')],
])('beside a ready target, one that is %s %s its flows', (_, outcome, change) => {
  const { continuing } = planOf(['80', [1], [2, 3]], [{}, READY, change]);
  expect(continuing).toEqual(outcome === 'continues' ? [far(2), far(3)] : [far(2)]);
});

test('a target without a container continues its flows while it gets the new ones', () => {
  expect(planOf(['80', [1], [2]], []).continuing).toEqual([far(2)]);
});

describe('a port of the range that the entry uses itself', () => {
  const uses = [use('81', 'a program'), use('83', 'a container'), use('85', 'the cluster')];
  const unrelated = [use('82/udp', 'a program'), use('87', 'the cluster')];
  const outcome = (on: 'all' | readonly number[], to: readonly number[]): object => {
    const { kept, overridden, forwards } = planOf(['80-86', on, to], [], { uses: [...uses, ...unrelated] });
    const firsts = (some: typeof kept): readonly number[] => some.map(({ first }) => first);
    return { kept: firsts(kept), overridden: firsts(overridden), forwards: forwards.map(rangeText).join() };
  };

  test('is kept under "all"', () => {
    const forwards = '80/tcp,82/tcp,84/tcp,86/tcp';
    expect(outcome('all', [2])).toEqual({ kept: [81, 83, 85], overridden: [], forwards });
  });

  test('is forwarded by a named entry, unless the cluster needs it', () => {
    expect(outcome([1], [2])).toEqual({ kept: [85], overridden: [81, 83], forwards: '80-84/tcp,86/tcp' });
  });

  test("does not clash if it is a target's own container", () => {
    expect(outcome('all', [1])).toMatchObject({ kept: [81, 85], overridden: [] });
  });
});

describe("the uses of a host's ports", () => {
  test.each([
    [{ Type: 'vxlan', Port: 4789 }, ['6473/tcp', '6473/udp', '4789/udp']],
    [{ Type: 'wireguard', ListenPort: 51000 }, ['6473/tcp', '6473/udp', '8472/udp', '51000/udp']],
    [{ Type: 'alloc' }, ['6473/tcp', '6473/udp', '8472/udp']],
  ])("include the agent's port and the tunnels of the backend %j", (backend, ports) => {
    expect(clusterPorts(networkConfig(backend), 6473).map(rangeText)).toEqual(ports);
  });

  test('include what containers publish, except on loopback', () => {
    const containers = [publisher(80), publisher(81, '127.0.0.1'), publisher(82, '192.0.2.1')];
    const { local } = catalogOf(shopCluster().log.state, containers);
    expect(containerPorts(local).map(rangeText).sort()).toEqual(['80/tcp', '82/tcp']);
    expect(containerPorts(null)).toEqual([]);
  });

  test('do not count the sockets of the agent and of docker-proxy as programs', () => {
    const sockets = ['6473', '80', '80/udp'].map(range);
    expect(portUses({ cluster: [range('6473')], containers: [range('79-81')], nat: [], sockets })).toEqual([
      use('6473', 'the cluster'),
      use('79-81', 'a container'),
      use('80/udp', 'a program'),
    ]);
  });
});
