/** The balancer of host 1 over a simulated kernel, with one service on the network `shop`. */
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { BRIDGE_PREFIX, bridgeOf } from '../../../../src/cluster/state/networks/named-network.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { ConntrackEntry } from '../../../../src/linux/netlink/conntrack/conntrack.ts';
import { Balancer, type BalancerOptions } from '../../../../src/services/addresses/balancer.ts';
import { TableTargets } from '../../../../src/services/addresses/table-targets.ts';
import type {
  Catalog,
  CatalogHost,
  HostedContainer,
  Service,
} from '../../../../src/services/catalog/catalog.ts';
import type { LocalContainer } from '../../../../src/services/catalog/local/local-container.ts';
import { settle, type TableBench, tableBench } from '../../../support/fakes/table-bench.ts';
import { flow } from '../../../support/samples/conntrack.ts';
import { host, locals, named } from '../../../support/samples/services.ts';
import { catalogOf, SHOP, shopCluster } from '../../../support/samples/shop.ts';

const TABLE = 'tsflannel-services';
const ADDRESS = toIp('10.6.0.7');
const UNBALANCED = catalogOf(shopCluster().log.state, []);
const BALANCED: Catalog = { ...UNBALANCED, settings: { ...UNBALANCED.settings, balancedNetworks: [SHOP] } };

type System = BalancerOptions['system'];

let bench: TableBench;
let balancer: Balancer;
let targets: TableTargets;
let conntrack: readonly ConntrackEntry[];
const enableHairpin = vi.fn<System['enableHairpin']>();
const deleteConntrackEntries = vi.fn<System['deleteConntrackEntries']>();
const halfClose = { raise: async () => undefined, restore: async () => undefined };

beforeEach(() => {
  bench = tableBench();
  conntrack = [];
  enableHairpin.mockReset();
  deleteConntrackEntries.mockReset().mockImplementation(async (isUnwanted) => {
    conntrack = conntrack.filter((entry) => !isUnwanted(entry));
  });
  const { tables, log } = bench;
  targets = new TableTargets([], () => undefined);
  const system = { enableHairpin, deleteConntrackEntries };
  balancer = new Balancer({ tables, log, halfClose, targets, system });
  onTestFinished(() => balancer[Symbol.asyncDispose]());
});

/** The replica of host N has the address 10.6.N.2. */
function replica(number: number, more: Partial<CatalogHost> = {}, healthy = true): HostedContainer {
  const container = named(`web-${number}`, `10.6.${number}.2`, healthy ? {} : { healthy });
  return { host: host(`host-${number}`, [container], { isOwn: number === 1, ...more }), container };
}

function service(...replicas: readonly HostedContainer[]): Service {
  return { network: SHOP, name: 'web', address: ADDRESS, replicas, project: null, isShadowed: false };
}

async function follow(change: Partial<Catalog>): Promise<void> {
  balancer.update({ ...BALANCED, ...change });
  await settle();
}

const followReplicas = (...replicas: readonly HostedContainer[]): Promise<void> =>
  follow({ services: [service(...replicas)] });
const items = (name: string): readonly string[] => bench.nftables.items(TABLE, name);
const choice = (): readonly string[] => [...items('tsf-to-10-6-0-7'), ...items('tsf-active-10-6-0-7')];

describe('the table', () => {
  test.each<[string, readonly HostedContainer[], readonly string[]]>([
    ['sends connections to the healthy replica', [replica(2), replica(3, {}, false)], ['dnat to 10.6.2.2']],
    [
      'spreads connections over the replicas in a fixed order',
      [replica(3), replica(2)],
      [
        'dnat to jhash ip saddr . th sport mod 2 seed 0x1 map @tsf-active-10-6-0-7',
        '0 : 10.6.2.2',
        '1 : 10.6.3.2',
        '16777216 : 10.6.3.2',
      ],
    ],
    [
      'avoids a host with an outdated list',
      [replica(2, { isOutdated: true }), replica(3)],
      ['dnat to 10.6.3.2'],
    ],
    ['has no chain for a service without replicas', [], []],
  ])('%s', async (_, replicas, rules) => {
    await followReplicas(replica(4));
    await followReplicas(...replicas);
    expect(choice()).toEqual(rules);
    expect(items('tsf-services')).toHaveLength(items('tsf-to-10-6-0-7').length);
  });

  test('records and drops packets while all lists are outdated', async () => {
    await followReplicas(replica(2, { isOutdated: true }));
    expect(choice()).toEqual(['goto tsf-hold']);
    expect(items('tsf-hold')).toEqual([expect.stringContaining('@tsf-held'), 'drop']);
  });

  test('masquerades loops only for local replicas, and knows the replicas of hosts that are not lost', async () => {
    await followReplicas(replica(1), replica(2), replica(3, {}, false), replica(4, { liveness: 'lost' }));
    expect(items('tsf-loops')).toEqual(['10.6.1.2 . 10.6.1.2']);
    expect(items('tsf-replicas')).toEqual(['10.6.1.2', '10.6.2.2', '10.6.3.2']);
  });

  test('serves only the services of a balanced network, from its bridge, and goes with the last one', async () => {
    const elsewhere = { ...service(replica(3)), network: 'other', address: toIp('10.7.0.7') };
    const services = [service(replica(2)), elsewhere];
    await follow({ services });
    expect(items('tsf-services')).toEqual(['10.6.0.7 : goto tsf-to-10-6-0-7']);
    expect(items('tsf-prerouting')).toContain(
      `iifname "${bridgeOf({ id: SHOP })}" ip daddr 10.6.0.0/24 goto tsf-balance`,
    );
    await follow({ services, settings: UNBALANCED.settings });
    expect(bench.nftables.text(TABLE)).toBe('');
  });

  test("serves the host's own programs only with host access", async () => {
    const rule = 'ip daddr 10.6.0.0/24 goto tsf-balance';
    await follow({});
    expect(items('tsf-output')).not.toContain(rule);
    const { networks } = BALANCED.settings;
    const opened = networks.named.map((network) => ({ ...network, hasHostAccess: true as const }));
    await follow({ settings: { ...BALANCED.settings, networks: { ...networks, named: opened } } });
    expect(items('tsf-output')).toContain(rule);
  });

  test('is a problem while nft refuses it, and comes once nft accepts it', async () => {
    bench.nftables.refuses = /tsflannel-services/;
    await followReplicas(replica(2));
    expect(await balancer.flush()).toBe(false);
    expect(balancer.problems).toMatchObject([
      { code: 'services-not-balanced', text: expect.stringContaining('Operation not supported') },
    ]);
    expect(bench.logged.join()).toMatch(/services-not-balanced.*Operation not supported/);

    bench.nftables.refuses = null;
    await vi.advanceTimersByTimeAsync(10_000);
    expect([choice(), balancer.problems, await balancer.flush()]).toEqual([['dnat to 10.6.2.2'], [], true]);
  });

  test('names the former replicas that it still leads to while nft refuses it', async () => {
    await followReplicas(replica(2), replica(3));
    bench.nftables.refuses = /tsflannel-services/;
    await followReplicas(replica(3));
    expect(balancer.problems).toMatchObject([{ text: expect.stringContaining('lead to 10.6.2.2, where') }]);
  });

  test.each(['succeeds', 'fails'])(
    'leads to a former replica until the cleanup of conntrack %s',
    async (end) => {
      await followReplicas(replica(2), replica(3));
      const cleanup = Promise.withResolvers<void>();
      deleteConntrackEntries.mockReturnValue(cleanup.promise);
      onTestFinished(() => cleanup.resolve());
      await followReplicas(replica(3));
      const outdated = () => targets.outdated([service(replica(3))]);
      expect([choice(), outdated()]).toEqual([['dnat to 10.6.3.2'], ['10.6.2.2']]);
      if (end === 'succeeds') cleanup.resolve();
      else cleanup.reject(new Error('Operation not supported'));
      await settle();
      expect(outdated()).toEqual([]);
    },
  );

  test('is a problem if nft refuses to repair it', async () => {
    await followReplicas(replica(2));
    bench.nftables.load('flush ruleset');
    bench.nftables.refuses = /tsflannel-services/;
    await settle();
    expect(balancer.problems).toMatchObject([{ code: 'services-not-balanced' }]);
  });

  test('stays as it is once the balancer has stopped', async () => {
    await followReplicas(replica(2));
    await balancer[Symbol.asyncDispose]();
    await followReplicas(replica(3));
    expect(choice()).toEqual(['dnat to 10.6.2.2']);
  });
});

describe('conntrack entries', () => {
  const WITHOUT_NAT = flow('udp', `${ADDRESS}:53`, { hasReply: false });
  const to = (number: number, hasReply: boolean): ConntrackEntry =>
    flow('udp', `${ADDRESS}:53`, { natTo: `10.6.${number}.2:53`, hasReply });

  test('from before a service had its address are deleted, and those of other addresses stay', async () => {
    const unrelated = flow('udp', '10.6.0.8:53', { hasReply: false });
    conntrack = [WITHOUT_NAT, unrelated];
    await followReplicas(replica(2));
    expect(conntrack).toEqual([unrelated]);
  });

  test('without a reply are deleted when their replica is withdrawn, and the others when it is gone', async () => {
    await followReplicas(replica(2), replica(3));
    conntrack = [to(2, false), to(3, false), to(3, true)];
    await followReplicas(replica(2), replica(3, {}, false));
    expect(conntrack).toEqual([to(2, false), to(3, true)]);
    await followReplicas(replica(2));
    expect(conntrack).toEqual([to(2, false)]);
  });

  test('that began while the table was missing are deleted after its repair', async () => {
    await followReplicas(replica(2));
    bench.nftables.load('flush ruleset');
    conntrack = [WITHOUT_NAT];
    await settle();
    expect(conntrack).toEqual([]);
  });

  test('are not read without services, nor when a replica is added or nothing changes', async () => {
    await follow({});
    bench.nftables.load('flush ruleset');
    await settle();
    expect(deleteConntrackEntries).not.toHaveBeenCalled();
    await followReplicas(replica(2));
    deleteConntrackEntries.mockClear();
    await followReplicas(replica(2), replica(3));
    await balancer.flush();
    await settle();
    expect(deleteConntrackEntries).not.toHaveBeenCalled();
  });

  test('that cannot be deleted are a problem', async () => {
    deleteConntrackEntries.mockRejectedValue(new Error('no conntrack module'));
    await followReplicas(replica(2));
    expect(balancer.problems).toMatchObject([{ text: expect.stringContaining('no conntrack module') }]);
  });
});

describe('hairpin mode', () => {
  function local(pid: number, more: Partial<LocalContainer> = {}): LocalContainer {
    const [container = expect.unreachable()] = locals({ name: `web-${pid}` });
    return { ...container, pid, service: 'web', ...more };
  }

  test('is enabled once for each running replica, and again when its addresses change', async () => {
    await follow({ local: [local(1), local(0), local(12, { service: null })] });
    await follow({ local: [local(1)] });
    await follow({ local: [local(1), local(13)] });
    await follow({ local: [local(1, { addresses: [toIp('10.6.1.9')] }), local(13)] });
    expect(enableHairpin.mock.calls).toEqual([[1], [13], [1]].map((pids) => [BRIDGE_PREFIX, pids]));
  });

  test('is enabled again when the bridges have new ports', async () => {
    await follow({ local: [local(11)] });
    balancer.followPorts();
    await settle();
    expect(enableHairpin).toHaveBeenCalledTimes(2);
  });

  test('is a problem until a retry succeeds', async () => {
    enableHairpin.mockRejectedValue(new Error('no such port'));
    await follow({ local: [local(11)] });
    expect(balancer.problems).toMatchObject([{ text: expect.stringContaining('no such port') }]);
    enableHairpin.mockReset();
    await settle();
    expect([enableHairpin.mock.calls.length, balancer.problems]).toEqual([1, []]);
  });
});
