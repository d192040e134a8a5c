import { describe, expect, test } from 'vitest';
import { toNodeId } from '../../../../src/cluster/state/members/node-id.ts';
import type { NamedNetwork } from '../../../../src/cluster/state/networks/named-network.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { type ListedContainer, parseContainer } from '../../../../src/runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../../src/runtime/engine/engine.ts';
import { labelsOf } from '../../../../src/runtime/networks/network-driver.ts';
import {
  type DockerContents,
  type NetworkPlan,
  planNetworks,
  type WantedNetwork,
} from '../../../../src/runtime/networks/network-plan.ts';

const SHOP: NamedNetwork = {
  id: 'aaaaaaaaaa',
  name: 'shop',
  range: toCidr('10.6.0.0/16'),
  internal: false,
  removingOn: [],
};
const REMOVED: NamedNetwork = { ...SHOP, removingOn: [toNodeId('a'.repeat(32))] };
const SETTINGS = { slice: toCidr('10.6.1.0/24'), mtu: 1450 };
const WANTED: WantedNetwork = { network: SHOP, settings: SETTINGS };

function foreign(name: string, subnet: string, rest: Partial<EngineNetwork> = {}): EngineNetwork {
  const subnets = [toCidr(subnet)];
  return {
    id: `id-${name}`,
    name,
    driver: 'bridge',
    device: null,
    subnets,
    ipv6: false,
    options: {},
    labels: {},
    containers: [],
    ...rest,
  };
}

function managed(changes: Partial<Parameters<typeof labelsOf>[0]> = {}): EngineNetwork {
  return foreign('shop', SHOP.range, {
    labels: labelsOf({ network: SHOP, clusterId: 'cluster', ...SETTINGS, ...changes }),
  });
}

/** A container as Docker lists it. Each key of `networks` is a network's name. */
function container(name: string, State: string, networks: Readonly<Record<string, object>>): ListedContainer {
  const entries = Object.entries(networks).map(([key, rest]) => [key, { NetworkID: `id-${key}`, ...rest }]);
  return parseContainer({
    Id: name,
    Names: [`/${name}`],
    State,
    NetworkSettings: { Networks: Object.fromEntries(entries) },
  });
}

const RUNNING = container('web', 'running', { shop: { IPAddress: toIp('10.6.1.2') } });
const STOPPED = container('job', 'exited', { shop: {} });

/** Each plan in words: state, step and problem codes. */
function plan(
  wanted: readonly WantedNetwork[],
  networks: readonly EngineNetwork[],
  ...containers: ListedContainer[]
): string {
  return planNetworks('cluster', wanted, { firewallBackend: 'iptables', networks, containers })
    .map(({ state, step, problems }) =>
      [state, step?.action ?? [], problems.map(({ code }) => code)].flat().join(' '),
    )
    .join(', ');
}

describe('the plan for a named network', () => {
  test('creates the Docker network only once the firewall isolates it', () => {
    expect(plan([{ network: SHOP, settings: 'pending' }], [])).toBe('pending');
    expect(plan([{ network: SHOP, settings: 'impossible' }], [])).toBe('failed');
    expect(plan([WANTED], [])).toBe('pending create');
    expect(plan([WANTED], [managed()], RUNNING, STOPPED)).toBe('ready');
  });

  test('keeps the Docker network while a restarted agent has not isolated it yet', () => {
    expect(plan([{ network: SHOP, settings: 'pending' }], [managed()])).toBe('pending');
  });

  test.each([
    ['a user', foreign('shop', '172.18.0.0/16')],
    ['another cluster', managed({ clusterId: 'other' })],
  ])('never touches a network of the same name that %s created', (_, network) => {
    expect(plan([WANTED], [network])).toBe('failed network-name-taken');
    expect(plan([{ ...WANTED, network: REMOVED }], [network])).toBe('removed');
    expect(plan([], [network])).toBe('');
  });

  test('reports an overlapping Docker network and leaves it alone', () => {
    expect(plan([WANTED], [foreign('legacy', '10.6.200.0/24')])).toBe('failed network-overlaps-docker');
  });

  test.each([
    ['a larger MTU', { mtu: 1500 }, 'ready network-mtu-changed'],
    ['a smaller MTU', { mtu: 1400 }, 'ready'],
    ['another slice', { slice: toCidr('10.6.7.0/24') }, 'failed network-slice-changed'],
  ])('recreates a network with %s only when not even a stopped container uses it', (_, changes, inUse) => {
    expect(plan([WANTED], [managed(changes)])).toBe('pending remove');
    expect(plan([WANTED], [managed(changes)], STOPPED)).toBe(inUse);
  });

  test('recreates a network after Docker has switched to its nftables backend', () => {
    const planWith = (containers: readonly ListedContainer[]) =>
      planNetworks('cluster', [WANTED], { firewallBackend: 'nftables', networks: [managed()], containers });
    expect(planWith([])).toMatchObject([{ step: { action: 'remove' } }]);
    expect(planWith([RUNNING])).toMatchObject([{ problems: [{ code: 'network-backend-changed' }] }]);
  });

  test('removes a removed network despite stopped containers, but not under running ones', () => {
    const wanted = [{ ...WANTED, network: REMOVED }];
    expect(plan(wanted, [managed()], STOPPED)).toBe('removing remove');
    expect(plan(wanted, [managed()], RUNNING)).toBe('removing network-removal-blocked');
  });

  test('creates a network only after an earlier one of its name is gone', () => {
    const successor = { ...WANTED, network: { ...SHOP, id: 'bbbbbbbbbb', range: toCidr('10.7.0.0/16') } };
    const wanted = [{ ...WANTED, network: REMOVED }, successor];
    expect(plan(wanted, [managed()], RUNNING)).toBe('removing network-removal-blocked, failed');
    expect(plan(wanted, [managed()])).toBe('removing remove, pending');
    expect(plan(wanted, [])).toBe('removed, pending create');
  });

  test('removes a network that a restored snapshot lacks only if no container uses it', () => {
    expect(plan([], [managed()])).toBe('removing remove');
    expect(plan([], [managed()], STOPPED)).toBe('removing network-removal-blocked');
  });

  test('reports a fixed address outside the slice', () => {
    const fixed = container('db', 'running', { shop: { IPAddress: '10.6.2.10' } });
    const [result] = planNetworks('cluster', [WANTED], {
      firewallBackend: 'iptables',
      networks: [managed()],
      containers: [RUNNING, fixed],
    });
    expect(result?.problems.map(({ text }) => text)).toEqual([
      expect.stringMatching(/10\.6\.1\.0\/24.*: db \(10\.6\.2\.10\)\.$/),
    ]);
  });

  test('reports stopped containers of a pruned network, but not those that never started', () => {
    const stranded = container('old', 'exited', { shop: { NetworkID: 'pruned' } });
    const created = container('new', 'created', { shop: { NetworkID: '' } });
    expect(plan([WANTED], [managed()], stranded)).toBe('ready network-containers-stranded');
    expect(plan([WANTED], [managed()], created)).toBe('ready');
  });
});

describe('a Docker that cannot carry a named network', () => {
  const planWith = (docker: Partial<DockerContents>, wanted = WANTED): NetworkPlan | undefined =>
    planNetworks('cluster', [wanted], {
      firewallBackend: 'iptables',
      networks: [],
      containers: [],
      ...docker,
    })[0];
  const missing = { device: 'x', isDeviceMissing: true } as const;

  test('gets none if it is rootless or in another network namespace', () => {
    const failed = { id: SHOP.id, name: 'shop', state: 'failed', problems: [] };
    expect(planWith({ isRootless: true })).toEqual(failed);
    expect(planWith({ networks: [foreign('bridge', '172.17.0.0/16', missing)] })).toEqual(failed);
  });

  test("fails a network whose own bridge is missing, but not for another network's", () => {
    const docker0 = foreign('bridge', '172.17.0.0/16', { device: 'docker0' });
    expect(plan([WANTED], [docker0, { ...managed(), ...missing }])).toBe('failed');
    expect(
      plan(
        [WANTED],
        [
          { ...docker0, ...missing },
          { ...managed(), device: 'y' },
        ],
      ),
    ).toBe('ready');
  });

  test('creates an internal network with the nftables backend, but does not call it ready', () => {
    const internal = { ...WANTED, network: { ...SHOP, internal: true } };
    expect(planWith({ firewallBackend: 'nftables' }, internal)).toMatchObject({ step: { action: 'create' } });
    expect(planWith({ firewallBackend: 'nftables', networks: [managed()] }, internal)).toMatchObject({
      state: 'failed',
      problems: [{ code: 'network-internal-local' }],
    });
    expect(planWith({ networks: [managed()] }, internal)).toMatchObject({ state: 'ready' });
  });

  test.each(['inhibit_ipv4=true', 'enable_icc=0', 'gateway_mode_ipv4=routed'])(
    'recreates an unused network that has inherited %s, and reports one in use',
    (option) => {
      const options = Object.fromEntries([`com.docker.network.bridge.${option}`.split('=')]);
      expect(plan([WANTED], [{ ...managed(), options }])).toBe('pending remove');
      expect(plan([WANTED], [{ ...managed(), options }], RUNNING)).toBe('failed network-options-harmful');
    },
  );
});
