/** The enforcer over simulated nftables: what reaches the kernel, what it reports, and what it keeps of denials. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { bridgeOf } from '../../../../src/cluster/state/networks/named-network.ts';
import { HostError } from '../../../../src/lib/errors.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { NftTables } from '../../../../src/linux/firewall/nft/nft-tables.ts';
import type { System } from '../../../../src/linux/system.ts';
import type { Catalog } from '../../../../src/services/catalog/catalog.ts';
import { ATTEMPTS_MAX, POLICY_TABLE } from '../../../../src/services/policy/attempt-record.ts';
import { ContainerPorts } from '../../../../src/services/policy/container-ports.ts';
import { Enforcer } from '../../../../src/services/policy/enforcer.ts';
import { portNumber } from '../../../../src/services/policy/port-numbers.ts';
import type { OwnerPorts } from '../../../../src/services/policy/reuse/reuse-tables.ts';
import { becomes } from '../../../support/eventually.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { FakeNftables } from '../../../support/in-process/fake-nftables.ts';
import { catalogOf, SHOP, shopCluster } from '../../../support/samples/shop.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';
import { catalogWith, member, remote, withUnconfirmed } from './samples.ts';

const BRIDGE = bridgeOf({ id: SHOP });
const db = member('shop/db', 2);
const dump = member('ops/dump', 3);
const DUMP_TO_DB = { from: '10.6.1.3', to: '10.6.1.2', port: 5432, ageMs: 10_000 };

/** An enforcer whose host has the port 100 + PID for each process. A later one may be given the same kernel and file. */
function start(nftables = new FakeNftables(), denialFile = join(temporaryDirectory(), 'denials.json')) {
  const system = {
    findBridgePorts: vi.fn<System['findBridgePorts']>(async (_, pids) =>
      pids.map((pid) => ({ index: 100 + pid, name: `veth${pid}`, bridge: BRIDGE, pid, isHairpin: false })),
    ),
    broadcastArp: vi.fn(),
    readExpiringElements: vi.fn(nftables.readExpiringElements.bind(nftables)),
  };
  const { log, events } = recordingLog();
  const tables = new NftTables(async (argv, input) => nftables.run(argv, input), nftables);
  const guard = { ports: new Map() as OwnerPorts | null, error: null, flush: async () => undefined };
  const search = new ContainerPorts(system);
  const enforcer = new Enforcer({ tables, system, search, guard, denialFile, log });
  onTestFinished(() => enforcer[Symbol.asyncDispose]());
  return {
    ...{ enforcer, nftables, system, denialFile, guard },
    announcePort: (index: number, name: string) => search.follow(index, name) && enforcer.followPorts(),
    logged: () => events.map(({ event }) => event),
    /** The index of each bound port, and its address. */
    boundPorts: () =>
      nftables.items(POLICY_TABLE, 'tsf-bindings', 'bridge').map((item) => {
        const [, number, , address] = item.split(' . ');
        return `${Number(number) - portNumber(0)} . ${address}`;
      }),
    async follow(catalog: Catalog): Promise<boolean> {
      enforcer.update(catalog);
      return await enforcer.flush();
    },
  };
}

describe('rules', () => {
  test("bind each running container's address to its port and MAC, and announce only new ones", async () => {
    const { follow, nftables, system, enforcer } = start();
    expect(await follow(catalogWith([db, { ...dump, state: 'stopped' }]))).toBe(true);
    expect(nftables.items(POLICY_TABLE, 'tsf-bindings', 'bridge')).toEqual([
      `"veth2" . ${portNumber(102)} . 02:00:00:00:00:02 . 10.6.1.2`,
    ]);
    await follow(catalogWith([db, dump]));
    const announced = system.broadcastArp.mock.calls.filter(([, requests]) => requests.length > 0);
    expect(announced).toEqual(
      ['10.6.1.2', '10.6.1.3'].map((target) => [BRIDGE, [{ sender: '10.6.1.1', target }]]),
    );
    expect(enforcer.problems).toEqual([]);
  });

  test('are written without a flush, also while a confirmation is on its way', async () => {
    const { enforcer, nftables, boundPorts } = start();
    const remotes = [remote('shop/api', 2)];
    enforcer.update(catalogWith([db], { remotes }));
    await becomes('the bound ports', boundPorts, ['102 . 10.6.1.2']);
    enforcer.update(withUnconfirmed(catalogWith([db, dump], { remotes }), ['10.6.1.3'], true));
    await becomes('the closed addresses', () => nftables.items(POLICY_TABLE, 'tsf-closed'), [
      '10.6.1.3 . 10.6.2.0',
    ]);
  });

  test('name the remote clients and servers of local containers, and no others', async () => {
    const { follow, nftables } = start();
    const remotes = [
      remote('shop/api', 2),
      remote('blog/db', 3, 'shop/db'),
      remote('wiki/db', 4),
      remote('edge/proxy', 5),
    ];
    await follow(catalogWith([db], { remotes, options: { policy: 'enforce', allowFrom: ['edge/proxy'] } }));
    const named = new Set(nftables.text(POLICY_TABLE).match(/10\.6\.2\.\d+/g));
    expect(named).toEqual(new Set(['10.6.2.2', '10.6.2.3', '10.6.2.5']));
  });

  test('of an audit bind nothing, and go with the policy', async () => {
    const { follow, nftables, system } = start();
    await follow(catalogWith([db], { options: { policy: 'audit' } }));
    expect(nftables.text(POLICY_TABLE, 'bridge')).toContain('tsf-audited');
    expect(nftables.text(POLICY_TABLE, 'bridge')).not.toContain('tsf-bindings');
    expect(system.broadcastArp).not.toHaveBeenCalled();
    await follow(catalogWith([db], { options: {} }));
    expect(nftables.tables()).toEqual([]);
  });

  test('follow a container that gets a new port without a new catalog', async () => {
    const { follow, announcePort, system, boundPorts } = start();
    await follow(catalogWith([db]));
    system.findBridgePorts.mockResolvedValue([
      { index: 7, name: 'veth', bridge: 'tsfl-other', pid: 2, isHairpin: false },
      { index: 202, name: 'veth', bridge: BRIDGE, pid: 2, isHairpin: false },
    ]);
    announcePort(202, 'veth');
    await becomes('the bound ports', boundPorts, ['202 . 10.6.1.2']);
  });

  test('follow a port that is renamed, and leave it unbound if no rule can have its name', async () => {
    const { follow, announcePort, enforcer, system, nftables } = start();
    const rename = async (name: string): Promise<readonly string[]> => {
      system.findBridgePorts.mockResolvedValue([
        { index: 102, name, bridge: BRIDGE, pid: 2, isHairpin: false },
      ]);
      announcePort(102, name);
      await enforcer.flush();
      return nftables.items(POLICY_TABLE, 'tsf-bound-ports', 'bridge');
    };
    await follow(catalogWith([db]));
    expect(await rename('db0')).toEqual([`"db0" . ${portNumber(102)}`]);
    expect(await rename('db"0')).toEqual([]);
    expect(enforcer.problems).toMatchObject([{ code: 'containers-not-admitted' }]);
  });

  test('keep the port of a container whose process is no longer known', async () => {
    const { follow, enforcer, boundPorts } = start();
    await follow(catalogWith([dump, db]));
    await follow(catalogWith([dump, { ...db, details: null }]));
    expect(boundPorts().toSorted()).toEqual(['102 . 10.6.1.2', '103 . 10.6.1.3']);
    expect(enforcer.problems).toEqual([]);
  });
});

describe('failures', () => {
  test('a container without a port is not admitted, and is named on its network only', async () => {
    const { follow, enforcer, system } = start();
    system.findBridgePorts.mockResolvedValue([]);
    await follow(catalogWith([db]));
    expect(enforcer.problems).toMatchObject([
      { code: 'containers-not-admitted', text: expect.stringContaining('shop-db-2') },
    ]);
    expect(enforcer.failureOn(['another'])).toBeNull();
  });

  test('refused rules are removed, so that no revoked permission stays', async () => {
    const { follow, enforcer, nftables } = start();
    await follow(catalogWith([db]));
    nftables.refuses = /10\.6\.1\.3/;
    await follow(catalogWith([db, dump]));
    expect(nftables.tables()).toEqual([]);
    expect(enforcer.problems).toMatchObject([{ code: 'policy-not-applied' }]);
  });

  test('rules that cannot be removed with the last policy are a problem', async () => {
    const { follow, enforcer, nftables } = start();
    await follow(catalogWith([db]));
    nftables.refuses = /delete table/;
    await follow(catalogWith([db], { options: {} }));
    expect(nftables.text(POLICY_TABLE)).not.toBe('');
    expect(enforcer.problems).toMatchObject([{ code: 'policy-not-applied' }]);
  });

  test('a kernel that cannot match bridges by name gets the rules by port name', async () => {
    const { follow, enforcer, nftables } = start();
    nftables.refuses = /ibrname/;
    await follow(catalogWith([db]));
    expect(nftables.text(POLICY_TABLE, 'bridge')).toContain('iifname "veth*"');
    expect(enforcer.problems).toEqual([]);
  });

  test('ports that cannot be read are a problem until a later read works', async () => {
    const { follow, enforcer, system, boundPorts, logged } = start();
    system.findBridgePorts.mockRejectedValue(new HostError('netlink failed'));
    await follow(catalogWith([db]));
    expect(enforcer.problems).toMatchObject([
      { code: 'policy-not-applied', text: expect.stringContaining('netlink failed') },
    ]);
    expect(logged()).toContain('policy-not-applied');
    system.findBridgePorts.mockReset();
    await enforcer.flush();
    expect([boundPorts(), enforcer.problems]).toEqual([['102 . 10.6.1.2'], []]);
  });

  test('an announcement that cannot be sent is logged, and delays no rule', async () => {
    const { follow, enforcer, system, logged } = start();
    system.broadcastArp.mockImplementation(() => {
      throw new Error('no packet socket');
    });
    await follow(catalogWith([db]));
    expect([logged().at(0), enforcer.problems]).toEqual(['arp-not-sent', []]);
  });

  test.each([
    ['Docker', catalogWith(null), 'has not listed its containers'],
    ['the database', { ...catalogWith([db]), knowsCluster: false }, 'database'],
  ])('without %s the rules stay as they are, and status says why', async (_, catalog, reason) => {
    const { follow, enforcer, nftables } = start();
    expect(await enforcer.flush()).toBe(false);
    expect(await follow(catalog)).toBe(true);
    expect(nftables.transactions).toEqual([]);
    expect(enforcer.problems).toMatchObject([
      { code: 'policy-outdated', text: expect.stringContaining(reason) },
    ]);
  });

  test('a host without Docker has no problem while no network has a policy', async () => {
    const { follow, enforcer } = start();
    await follow(catalogWith(null, { options: {} }));
    expect(enforcer.problems).toEqual([]);
  });
});

describe('denials', () => {
  const denied = (enforcer: Enforcer) =>
    enforcer.denials.report().denials.map(({ client, server, port }) => `${client} ${server} ${port}`);

  test('are read from both tables, the latest first', async () => {
    const { follow, enforcer, nftables } = start();
    await follow(catalogWith([db, dump], { options: { policy: 'audit' } }));
    nftables.record(POLICY_TABLE, 'tsf-attempts', { ...DUMP_TO_DB, protocol: 'udp', packets: 4 });
    nftables.record(POLICY_TABLE, 'tsf-pings', { from: '10.6.1.3', to: '10.6.1.2' }, 'bridge');
    using _frozenClock = vi.spyOn(Date, 'now').mockReturnValue(Date.now());
    expect(enforcer.denials.report()).toMatchObject({
      isComplete: true,
      denials: [
        { protocol: 'icmp', port: null, ageSeconds: 0 },
        { protocol: 'udp', port: 5432, packets: 4, ageSeconds: 10 },
      ],
    });
  });

  test.each([
    ['new settings', (): Catalog => catalogWith([db, member('blog/web', 3)])],
    [
      'the same settings',
      ({ settings }: Catalog): Catalog => catalogWith([db, member('blog/web', 3)], { settings }),
    ],
  ])('stay with their containers when an address changes hands, with %s', async (_, next) => {
    const { follow, enforcer, nftables } = start();
    const first = catalogWith([db, dump]);
    await follow(first);
    nftables.record(POLICY_TABLE, 'tsf-attempts', DUMP_TO_DB);
    nftables.record(POLICY_TABLE, 'tsf-pings', { from: '10.6.1.3', to: '10.6.1.2', ageMs: 20_000 });
    await follow(next(first));
    expect(denied(enforcer)).toEqual(['ops/dump shop/db 5432', 'ops/dump shop/db null']);
    expect(['tsf-attempts', 'tsf-pings'].flatMap((set) => nftables.items(POLICY_TABLE, set))).toEqual([]);
  });

  test("that were meant for an address's last owner name it, and are not kept", async () => {
    const { follow, enforcer, nftables } = start();
    const api = member('shop/api', 3);
    await follow(catalogWith([db, api]));
    await follow(catalogWith([member('blog/db', 2), api]));
    nftables.record(POLICY_TABLE, 'tsf-attempts', { ...DUMP_TO_DB, ageMs: 0 });
    expect(enforcer.denials.report().denials).toMatchObject([{ formerServer: 'shop/db' }]);
    await enforcer.flush();
    expect(denied(enforcer)).toEqual([]);
  });

  test('at an unconfirmed address are shown once, and not kept', async () => {
    const { follow, enforcer, nftables } = start();
    const catalog = catalogWith([db], { remotes: [remote('blog/web', 2)] });
    await follow(withUnconfirmed(catalog, ['10.6.1.2']));
    nftables.record(POLICY_TABLE, 'tsf-attempts', { ...DUMP_TO_DB, from: '10.6.2.2' });
    expect(denied(enforcer)).toEqual(['10.6.2.2 shop/db 5432']);
    await follow(catalog);
    expect(denied(enforcer)).toEqual([]);
  });

  test('outlast the agent in a file, which goes with the policy', async () => {
    const first = start();
    await first.follow(catalogWith([db, dump]));
    first.nftables.record(POLICY_TABLE, 'tsf-attempts', DUMP_TO_DB);
    await first.enforcer[Symbol.asyncDispose]();

    const { follow, enforcer, denialFile } = start(new FakeNftables(), first.denialFile);
    await follow(catalogWith([db]));
    await becomes('the denials', () => denied(enforcer), ['ops/dump shop/db 5432']);
    await follow(catalogWith([db], { options: {} }));
    await becomes('whether the file exists', () => existsSync(denialFile), false);
  });

  test('replace a damaged file', async () => {
    const { follow, enforcer, nftables, denialFile } = start();
    writeFileSync(denialFile, '{"formatVersion":');
    await follow(catalogWith([db, dump]));
    nftables.record(POLICY_TABLE, 'tsf-attempts', DUMP_TO_DB);
    await enforcer[Symbol.asyncDispose]();
    expect(JSON.parse(readFileSync(denialFile, 'utf8'))).toMatchObject({
      formatVersion: 1,
      denials: [{ port: 5432 }],
    });
  });

  test('count as incomplete once a set was full, also for the next agent', async () => {
    const first = start();
    await first.follow(catalogWith([db, dump]));
    const element = { key: Buffer.alloc(16), packets: 1, expiresMs: 0 };
    first.system.readExpiringElements.mockReturnValueOnce(Array(ATTEMPTS_MAX).fill(element));
    expect(first.enforcer.denials.report()).toEqual({ denials: [], isComplete: false });
    await first.enforcer[Symbol.asyncDispose]();

    const { follow, enforcer, denialFile } = start(new FakeNftables(), first.denialFile);
    await follow(catalogWith([db]));
    await becomes('the report', () => enforcer.denials.report(), { isComplete: false });
    await follow(catalogWith([db], { options: {} }));
    await becomes('whether the file exists', () => existsSync(denialFile), false);
  });

  test('that cannot be read are logged, and delay no rule', async () => {
    const { follow, system, logged, boundPorts } = start();
    system.readExpiringElements.mockImplementation(() => {
      throw new Error('netlink failed');
    });
    await follow(catalogWith([db]));
    expect([logged().at(0), boundPorts()]).toEqual(['denials-not-saved', ['102 . 10.6.1.2']]);
  });
});

describe("without any policy, the owners' ports", () => {
  const boundTo = (port: number): OwnerPorts => new Map([[toIp('10.5.1.2'), [port]]]);
  const items = (nftables: FakeNftables) => nftables.items(POLICY_TABLE, 'tsf-owners-ip', 'bridge');
  const catalog = catalogOf(shopCluster().log.state, []);

  test('of the last agent stay until the containers are known', async () => {
    const first = start();
    first.guard.ports = boundTo(7);
    await first.follow(catalog);
    const { follow, guard, nftables } = start(first.nftables);
    guard.ports = null;
    await follow(catalog);
    expect(items(nftables)).toEqual([`${portNumber(7)} . 10.5.1.2`]);
    guard.ports = new Map();
    await follow(catalog);
    expect(nftables.tables()).toEqual([]);
  });

  test('follow the containers while the database is damaged', async () => {
    const { follow, guard, nftables } = start();
    guard.ports = boundTo(8);
    await follow({ ...catalog, knowsCluster: false });
    expect(items(nftables)).toEqual([`${portNumber(8)} . 10.5.1.2`]);
  });
});
