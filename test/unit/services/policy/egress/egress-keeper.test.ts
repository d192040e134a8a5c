/** Confined projects over simulated nftables: which bridges are closed, above all while Docker cannot be read. */

import { existsSync, mkdirSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { view } from '../../../../../src/cluster/state/state.ts';
import type { Restrictions } from '../../../../../src/config/restrictions.ts';
import { EGRESS_TABLE } from '../../../../../src/dataplane/firewall/rules/restricted/egress.ts';
import { HostError } from '../../../../../src/lib/errors.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { NftTables } from '../../../../../src/linux/firewall/nft/nft-tables.ts';
import { COMPOSE_PROJECT } from '../../../../../src/runtime/containers/containers.ts';
import type { EngineNetwork, EngineState } from '../../../../../src/runtime/engine/engine.ts';
import { EngineError } from '../../../../../src/runtime/engine/engine-client.ts';
import { ATTEMPTS_MAX } from '../../../../../src/services/policy/attempt-record.ts';
import { EgressKeeper } from '../../../../../src/services/policy/egress/egress-keeper.ts';
import { becomes } from '../../../../support/eventually.ts';
import { recordingLog } from '../../../../support/fakes/fake-agent.ts';
import { FakeNftables } from '../../../../support/in-process/fake-nftables.ts';
import { node } from '../../../../support/samples/cluster-state.ts';
import { composeLabels } from '../../../../support/samples/restricted.ts';
import { container, SHOP } from '../../../../support/samples/shop.ts';
import { temporaryDirectory } from '../../../../support/temporary-directory.ts';
import { restrictedCluster } from '../samples.ts';

const CONFINED: Restrictions = { policy: 'enforce', egress: 'internet', egressProjects: ['blog', 'wiki'] };
const BLOG = projectNetwork('blog', 1);
const WIKI = projectNetwork('wiki', 2);
const UNLISTED = projectNetwork('games', 3);
const TO_NAS = { from: '172.18.1.2', to: '192.168.1.5', port: 445 };

function projectNetwork(project: string, number: number): EngineNetwork {
  const id = `${number}`.repeat(64);
  return {
    ...{ id, name: `${project}_default`, driver: 'bridge', device: `br-${id.slice(0, 12)}`, ipv6: false },
    ...{ subnets: [toCidr(`172.18.${number}.0/24`)], labels: { [COMPOSE_PROJECT]: project }, options: {} },
    containers: [],
  };
}

function dockerWith(networks: readonly EngineNetwork[], more: Partial<EngineState> = {}): EngineState {
  const info = {
    version: '28.0.0',
    apiVersion: '1.48',
    firewallBackend: 'iptables',
    addressPools: null,
  } as const;
  return { ...info, networks, unreadable: [], stranded: [], ...more };
}

/** A keeper that has read nothing yet. A later one may be given the same kernel and file. */
function start(nftables = new FakeNftables(), path = join(temporaryDirectory(), 'egress.json')) {
  /** Docker's response to the inspection of a network. */
  const inspect = vi.fn();
  const app = container('app', TO_NAS.from, { network: BLOG.id, labels: composeLabels('blog', 'app') });
  const engine = { state: null as EngineState | null, client: Object({ get: inspect }), containers: [app] };
  let snapshot = view(restrictedCluster(CONFINED).log.state, node(1));
  const bootFilters = { sync: vi.fn<(name: string, facts: unknown) => Promise<void>>(async () => undefined) };
  const system = { readExpiringElements: vi.fn(nftables.readExpiringElements.bind(nftables)) };
  const { log, events } = recordingLog();
  const keeper = new EgressKeeper({
    ...{ engine, system, bootFilters, path, log },
    snapshot: () => snapshot,
    readEnvironment: async () => ({ nearby: [toCidr('203.0.113.0/24')], resolvers: [], hostAddresses: [] }),
    tables: new NftTables(async (argv, input) => nftables.run(argv, input), nftables),
  });
  onTestFinished(() => keeper.close());
  return {
    ...{ keeper, nftables, path, bootFilters, system, inspect },
    logged: () => events.map(({ event }) => event),
    closed: (family: 'ip' | 'ip6' = 'ip') =>
      nftables
        .items(EGRESS_TABLE, 'tsf-closed', family)
        .map((name) => JSON.parse(name))
        .sort(),
    async follow(state: EngineState | null, options?: Restrictions): Promise<void> {
      engine.state = state;
      if (options !== undefined) snapshot = view(restrictedCluster(options).log.state, node(1));
      keeper.wake();
      await keeper.flush();
    },
    emit: (action: string, { id, name }: EngineNetwork, type = 'network') =>
      keeper.noteEvent({ type, action, actor: id, name, container: null, signal: 0 }),
  };
}

/** The kernel and the file that an agent leaves after it has confined these networks. */
async function leftBy(networks: readonly EngineNetwork[]): Promise<Parameters<typeof start>> {
  const { follow, keeper, nftables, path } = start();
  await follow(dockerWith(networks));
  await keeper.close();
  return [nftables, path];
}

describe('rules', () => {
  test('close the bridges of listed projects in both families, now and at the next boot', async () => {
    const { follow, closed, nftables, bootFilters, keeper } = start();
    await follow(dockerWith([BLOG, UNLISTED]));
    expect([closed(), closed('ip6'), keeper.problems]).toEqual([[BLOG.device], [BLOG.device], []]);
    expect(nftables.text(EGRESS_TABLE)).toContain('203.0.113.0/24');
    expect(nftables.text(EGRESS_TABLE)).toContain(`goto tsf-from-tsfl-${SHOP}`);
    await becomes('the boot filter', () => bootFilters.sync.mock.lastCall?.[1], [
      { family: 'ip' },
      { family: 'ip6' },
    ]);
  });

  test('of an audit watch the bridges, and close none', async () => {
    const { follow, closed, nftables } = start();
    await follow(dockerWith([BLOG]), { ...CONFINED, egress: 'audit' });
    expect(nftables.text(EGRESS_TABLE)).toContain(`goto tsf-from-${BLOG.device}`);
    expect([closed(), nftables.text(EGRESS_TABLE, 'ip6')]).toEqual([[], '']);
  });

  test("follow Docker's networks without a flush, and go with the limit, as the file does", async () => {
    const { follow, closed, nftables, path, bootFilters } = start();
    await follow(dockerWith([BLOG]));
    void follow(dockerWith([WIKI]));
    await becomes('the closed bridges', closed, [WIKI.device]);
    await becomes('whether the file exists', () => existsSync(path), true);
    await follow(dockerWith([WIKI]), { policy: 'enforce' });
    expect(nftables.tables()).toEqual([]);
    await becomes('whether the file exists', () => existsSync(path), false);
    expect(bootFilters.sync).toHaveBeenLastCalledWith('egress', []);
  });

  test('stay while Docker is stopped, or cannot describe a network', async () => {
    const { follow, closed } = start();
    await follow(dockerWith([BLOG]));
    await follow(null);
    expect(closed()).toEqual([BLOG.device]);
    await follow(
      dockerWith([WIKI], { unreadable: [{ kind: 'network', name: BLOG.name, reason: 'not JSON' }] }),
    );
    expect(closed()).toEqual([BLOG.device, WIKI.device]);
    await follow(
      dockerWith([WIKI], { unreadable: [{ kind: 'container', name: 'app', reason: 'not JSON' }] }),
    );
    expect(closed()).toEqual([WIKI.device]);
  });
});

describe('a new network', () => {
  test("is closed on its event, before Docker's list has it, and opened with that list", async () => {
    const { follow, emit, closed, inspect } = start();
    await follow(dockerWith([BLOG]));
    inspect.mockResolvedValue(WIKI);
    await emit('create', WIKI);
    expect(closed()).toEqual([BLOG.device, WIKI.device]);
    await follow(dockerWith([BLOG, WIKI]));
    await follow(dockerWith([BLOG]));
    expect(closed()).toEqual([BLOG.device]);
  });

  test.each(['during', 'after'])('that is removed %s its inspection is forgotten', async (when) => {
    const { follow, emit, closed, inspect } = start();
    await follow(dockerWith([]));
    inspect.mockResolvedValue(WIKI);
    const created = emit('create', WIKI);
    if (when === 'after') await created;
    await Promise.all([emit('destroy', WIKI), created]);
    await follow(dockerWith([]));
    expect(closed()).toEqual([]);
  });

  test('that cannot be inspected waits for the list, and other events cause no inspection', async () => {
    const { follow, emit, closed, inspect } = start();
    await follow(dockerWith([]));
    inspect.mockRejectedValue(Object.create(EngineError.prototype));
    await Promise.all([emit('create', WIKI), emit('connect', WIKI), emit('create', WIKI, 'volume')]);
    expect([closed(), inspect.mock.calls.length]).toEqual([[], 1]);
  });
});

describe('an agent that starts before Docker', () => {
  test('closes the saved bridges after a reboot', async () => {
    const [, path] = await leftBy([BLOG]);
    const { follow, closed, keeper } = start(new FakeNftables(), path);
    await follow(null);
    expect([closed(), keeper.problems]).toEqual([[BLOG.device], []]);
  });

  test('applies new options if it knows every bridge in the kernel', async () => {
    const { follow, nftables, keeper } = start(...(await leftBy([BLOG, WIKI])));
    await follow(null, { ...CONFINED, allowTo: ['192.168.1.5'] });
    expect(nftables.text(EGRESS_TABLE)).toContain('ip daddr 192.168.1.5 accept');
    expect(keeper.problems).toEqual([]);
  });

  test.each(['outdated', 'damaged', 'missing'])(
    'opens no bridge if its file is %s, and says so',
    async (fault) => {
      const [nftables] = await leftBy([BLOG, WIKI]);
      const [, path = ''] = await leftBy([BLOG]);
      if (fault === 'damaged') writeFileSync(path, '{');
      if (fault === 'missing') rmSync(path);
      const { follow, closed, keeper } = start(nftables, path);
      await follow(null);
      expect(closed()).toEqual([BLOG.device, WIKI.device]);
      expect(keeper.problems).toMatchObject([
        { code: 'egress-not-applied', text: expect.stringContaining('Docker has not listed its networks') },
      ]);
      await follow(dockerWith([WIKI]));
      expect([closed(), keeper.problems]).toEqual([[WIKI.device], []]);
    },
  );

  test("prefers Docker's list to its file", async () => {
    const { follow, closed } = start(...(await leftBy([BLOG])));
    await follow(dockerWith([WIKI]));
    expect(closed()).toEqual([WIKI.device]);
  });
});

describe('failures', () => {
  test('rules that cannot be removed with the limit are a problem until a write succeeds', async () => {
    const { follow, keeper, nftables, closed } = start();
    await follow(dockerWith([BLOG]));
    nftables.refuses = /delete table/;
    await follow(dockerWith([BLOG]), { policy: 'enforce' });
    expect(closed()).toEqual([BLOG.device]);
    expect(keeper.problems).toMatchObject([{ code: 'egress-not-applied' }]);
    nftables.refuses = null;
    await follow(dockerWith([BLOG]), CONFINED);
    await follow(dockerWith([BLOG]), { policy: 'enforce' });
    expect([closed(), keeper.problems]).toEqual([[], []]);
  });

  test.each([
    ['ip6', 'ip', [[{ family: 'ip' }]]],
    ['ip', 'ip6', []],
  ] as const)('if the %s table is refused, the %s table still loads', async (refused, loaded, saved) => {
    const { follow, closed, nftables, keeper, bootFilters } = start();
    nftables.refuses = new RegExp(`^table ${refused} `);
    await follow(dockerWith([BLOG]));
    expect(closed(loaded)).toEqual([BLOG.device]);
    expect([keeper.failureOn(SHOP)?.code, keeper.failureOn('another')]).toEqual(['egress-not-applied', null]);
    await keeper.close();
    expect(bootFilters.sync.mock.lastCall?.slice(1) ?? []).toMatchObject(saved);
  });

  test('with Podman, the listed projects that have a network here are named as open', async () => {
    const { follow, keeper } = start();
    await follow(dockerWith([UNLISTED], { runtime: 'Podman' }));
    expect(keeper.problems).toEqual([]);
    await follow(dockerWith([WIKI, UNLISTED], { runtime: 'Podman' }));
    expect(keeper.problems).toMatchObject([
      { code: 'egress-projects-unsupported', text: expect.stringContaining('networks of wiki on') },
    ]);
  });

  test.each(['boot filter', 'file'])(
    'a %s that cannot be written is a warning, and the rules hold',
    async (what) => {
      const { follow, closed, keeper, bootFilters, path, logged } = start();
      if (what === 'file') mkdirSync(path);
      else bootFilters.sync.mockRejectedValue(new Error('read-only'));
      await follow(dockerWith([BLOG]));
      await becomes('the problems', () => keeper.problems, [{ code: 'egress-not-saved' }]);
      expect([closed(), logged().at(0), existsSync(path)]).toEqual([[BLOG.device], 'egress-not-saved', true]);
    },
  );
});

describe('attempts', () => {
  const denied = (keeper: EgressKeeper) =>
    keeper
      .report()
      .denials.map(({ client, missingEntry, packets }) => `${client} ${missingEntry} ${packets}`);

  test.each([
    ['a new bridge', [BLOG, WIKI]],
    ['the removal of their bridge', []],
  ])('move from the kernel to the log on %s, and count once', async (_, networks) => {
    const { follow, nftables, keeper } = start();
    await follow(dockerWith([BLOG]));
    nftables.record(EGRESS_TABLE, 'tsf-attempts', TO_NAS);
    expect(denied(keeper)).toEqual(['blog/app blog=192.168.1.5:445 1']);
    await follow(dockerWith(networks));
    expect(nftables.items(EGRESS_TABLE, 'tsf-attempts')).toEqual([]);
    expect(denied(keeper)).toEqual(['blog/app blog=192.168.1.5:445 1']);
  });

  test('outlast a reboot', async () => {
    const first = start();
    await first.follow(dockerWith([BLOG]));
    first.nftables.record(EGRESS_TABLE, 'tsf-attempts', TO_NAS);
    await first.keeper.close();
    const { follow, keeper } = start(new FakeNftables(), first.path);
    await follow(dockerWith([BLOG]));
    expect(denied(keeper)).toEqual(['blog/app blog=192.168.1.5:445 1']);
  });

  test('in a file that cannot be opened are not overwritten, and are added once it can be', async () => {
    const first = start();
    await first.follow(dockerWith([BLOG]));
    first.nftables.record(EGRESS_TABLE, 'tsf-attempts', TO_NAS);
    await first.keeper.close();
    const { path } = first;
    renameSync(path, `${path}.intact`);
    symlinkSync(path, path);

    const { follow, keeper, nftables, closed } = start(new FakeNftables(), path);
    await follow(dockerWith([BLOG]));
    await becomes('the problems', () => keeper.problems, [{ code: 'egress-not-saved' }]);
    expect(closed()).toEqual([BLOG.device]);
    nftables.record(EGRESS_TABLE, 'tsf-attempts', TO_NAS);
    renameSync(`${path}.intact`, path);
    await keeper.close();
    expect([denied(keeper), keeper.problems]).toEqual([['blog/app blog=192.168.1.5:445 2'], []]);
  });

  test("are incomplete while the kernel's set is full", async () => {
    const { follow, keeper, system } = start();
    await follow(dockerWith([BLOG]));
    const element = { key: Buffer.alloc(16), packets: 1, expiresMs: 0 };
    system.readExpiringElements.mockReturnValueOnce(Array(ATTEMPTS_MAX).fill(element));
    expect(keeper.report()).toEqual({ denials: [], isComplete: false });
  });

  test('that cannot be read are logged, and delay no rule', async () => {
    const { follow, closed, system, logged } = start();
    system.readExpiringElements.mockImplementation(() => {
      throw new HostError('netlink failed');
    });
    await follow(dockerWith([BLOG]));
    expect([logged().at(0), closed()]).toEqual(['egress-not-saved', [BLOG.device]]);
  });
});
