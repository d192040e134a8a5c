/** `why` for addresses of the shared network. */
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { cidrBase, toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { KernelError } from '../../../../../src/linux/kernel.ts';
import { containing } from '../../../../support/expected.ts';
import type { TestCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import {
  DOWN,
  errorResponse,
  leaseOf,
  plantPath,
  plantResponse,
  plantSnapshot,
  useSpiedCluster,
  withAttributes,
} from '../spied-cluster.ts';
import { addressOn, dropOn, whyShows } from './helpers.ts';

const SPARE = toCidr('10.5.200.0/24');
const config = { Network: '10.5.0.0/16', SubnetMax: '10.5.199.0', AllowedSources: ['192.168.7.0/24'] };
const MANY_PORTS = Array.from({ length: 20 }, (_, at) => 8_000 + at);

let a: TestHost;
let b: TestHost;
let cluster: TestCluster;
let web = '';
let db = '';

useSpiedCluster(
  ['a', 'b'],
  async (hosts) => {
    ({ a, b, cluster } = hosts);
    web = (await a.runContainer('web', { listens: [...MANY_PORTS, 80] })).address;
    db = (await b.runContainer('db', { listens: [9187, '127.0.0.1:6060', 5432, '127.0.0.1:6432'] })).address;
  },
  { config },
);

describe('an address that no host has', () => {
  test('is outside the network, where "AllowedSources" may cover it', async () => {
    const outside = { kind: 'outside', networks: ['10.5.0.0/16'] } as const;
    const untested = { host: 'a', from: null, path: null, here: null, there: null, ping: null };
    await whyShows(a, '192.168.8.1', {
      facts: { ...untested, owner: { ...outside, allowedBy: undefined } },
      conclusion: { code: 'outside' },
      name: null,
    });
    await whyShows(a, '192.168.7.1', { facts: { owner: { ...outside, allowedBy: '192.168.7.0/24' } } });
  });

  test('is unassigned, and names the host for which its subnet is reserved', async () => {
    await whyShows(a, db, { facts: { owner: { kind: 'peer', reserved: false } } });
    await a.ask('leaseReserve', { subnet: b.subnet, node: 'b' });
    await whyShows(a, db, { facts: { owner: { kind: 'peer', reserved: true } } });
    await whyShows(a, '10.5.250.2', {
      facts: { owner: { kind: 'none', reservedFor: null } },
      conclusion: { code: 'no-lease' },
    });
    plantSnapshot(a, { peers: [] });
    await whyShows(a, db, { facts: { owner: { kind: 'none', reservedFor: 'b' } } });
  });
});

describe('a container of this host', () => {
  test('is examined without another host', async () => {
    await whyShows(a, web, {
      facts: {
        owner: { kind: 'own', subnet: a.subnet, state: 'active' },
        here: {
          presence: 'answers',
          bridge: { name: 'docker0' },
          in: { iface: 'eth0', route: { iface: 'docker0' } },
        },
        there: null,
        port: undefined,
      },
      conclusion: { kind: 'works', code: 'local' },
      name: /^web\./,
    });
  });

  test('accepts or refuses a port, and then at most 16 of its sockets are listed', async () => {
    await whyShows(a, `${web}:80`, {
      facts: { port: { number: 80, state: 'open' }, here: { port: 80 } },
      conclusion: { code: 'local' },
      listeners: undefined,
    });
    await whyShows(a, `${web}:81`, {
      conclusion: { code: 'port-closed' },
      listeners: [80, ...MANY_PORTS.slice(0, 15)].map((port) => ({ port })),
    });
  });

  test('has no listed sockets if they cannot be read', async () => {
    vi.spyOn(a.system, 'boundSockets').mockReturnValue(null);
    await whyShows(a, `${web}:81`, { conclusion: { code: 'port-closed' }, listeners: undefined });
  });

  test('is missing if nothing has the address', async () => {
    await whyShows(a, addressOn(a, 99), { conclusion: { code: 'nobody-here' } });
  });

  test('is still found in a subnet that the host moves away from', async () => {
    const current = leaseOf(a);
    plantSnapshot(a, { own: { ...current, subnet: SPARE }, draining: [{ ...current, state: 'draining' }] });
    await whyShows(a, web, { facts: { owner: { kind: 'own', subnet: a.subnet, state: 'draining' } } });
    await whyShows(a, '10.5.200.2', { facts: { owner: { kind: 'own', subnet: SPARE, state: 'active' } } });
    await whyShows(a, db, {
      facts: { here: { bridge: { name: 'docker0' } } },
      conclusion: { kind: 'works' },
    });
  });
});

describe('a container of another host', () => {
  test("is probed from this host's subnet, and both hosts trace the packets", async () => {
    const [ping, connect] = [vi.spyOn(a.system, 'pingOnce'), vi.spyOn(a.system, 'probePort')];
    const view = { in: { iface: 'eth0' }, tunnel: null, port: 5432, hasAgentProbes: false };
    await whyShows(a, `${db}:5432`, {
      facts: {
        owner: { kind: 'peer', id: b.agent.cluster.nodeId, name: 'b', publicIp: b.address, subnet: b.subnet },
        path: { path: 'direct', mtu: 1500, direct: { state: 'proven' } },
        here: { ...view, host: 'a', presence: 'answers', isReachedThroughNat: undefined },
        there: { kind: 'view', view: { ...view, host: 'b', uplink: { name: 'eth0' } } },
        ping: { answered: true, rttMs: 0.2 },
      },
      conclusion: { code: 'works' },
      name: /^db\./,
    });
    const probe = { source: cidrBase(a.subnet), to: db };
    expect(ping).toHaveBeenCalledWith(expect.objectContaining({ ...probe, length: null, waitMs: 1_000 }));
    expect(connect).toHaveBeenCalledWith(expect.objectContaining(probe), expect.any(AbortSignal));
  });

  test('that refuses a port has its sockets listed: those on that port, then the reachable ones', async () => {
    await whyShows(a, `${db}:6432`, {
      conclusion: { code: 'port-closed' },
      listeners: [{ address: '127.0.0.1', port: 6432 }, { port: 5432 }, { port: 9187 }],
    });
  });

  test('is missing if nothing has the address', async () => {
    await whyShows(a, addressOn(b, 99), {
      facts: { ping: { answered: false, rttMs: null } },
      conclusion: { code: 'nobody-there' },
    });
  });

  test('has no ping result without a raw socket', async () => {
    vi.spyOn(a.system, 'pingOnce').mockResolvedValue({ kind: 'unable' });
    await whyShows(a, `${db}:5432`, { facts: { ping: null, port: { state: 'open' } } });
  });

  test('is behind a firewall rule only for the sender and the port that it names', async () => {
    const other = addressOn(a, 9);
    dropOn(a, `-s ${other}/32 -p tcp -m tcp --dport 5432`);
    await whyShows(a, `${db}:5432 --from ${other}`, { conclusion: { code: 'firewall-here' } });
    await whyShows(a, `${db}:9187 --from ${other}`, { conclusion: { code: 'works' } });
    await whyShows(a, `${db}:5432`, { conclusion: { code: 'works' } });
  });

  test("names its host's NAT router", async () => {
    await whyShows(a, db, { facts: { owner: { kind: 'peer', behindNat: undefined } } });
    const publicIp = toIp('203.0.113.7');
    plantSnapshot(a, { peers: [withAttributes(leaseOf(b), { behindNat: true, publicIp })] });
    await whyShows(a, db, { facts: { owner: { kind: 'peer', behindNat: true, publicIp } } });
  });

  test('is traced on each host by the path that the other one sends on', async () => {
    const { kernel } = a.system;
    const forwarded = kernel.forwarded.bind(kernel);
    vi.spyOn(kernel, 'forwarded').mockImplementation((to) => {
      const route = forwarded(to);
      return to === db && typeof route !== 'string' ? { ...route, iface: 'flannel.1' } : route;
    });
    const tunnelled = { in: { iface: 'flannel.1' }, tunnel: { verdict: 'pass' } };
    const direct = { in: { iface: 'eth0' }, tunnel: null };
    await whyShows(a, db, { facts: { here: direct, there: { kind: 'view', view: tunnelled } } });
    await whyShows(b, `${web} --from ${db}`, {
      facts: { here: tunnelled, there: { kind: 'view', view: direct } },
    });
    plantResponse(a, 'host-view', undefined);
    await whyShows(a, db, { facts: { here: tunnelled, there: { kind: 'silent' } } });
  });

  test.each([
    ['not-understood', 'old'],
    ['asked-too-often', 'busy'],
    ['not-a-member', 'busy'],
    ['not-concerned', 'silent'],
    ['no-answer', 'silent'],
  ] as const)('has a host that responds with %s, which is reported as %s', async (code, kind) => {
    plantResponse(a, 'host-view', errorResponse(code));
    await whyShows(a, db, { facts: { there: { kind } }, conclusion: { code: 'works' } });
  });

  test('gets the diagnosis of its host once every path has failed', async () => {
    cluster.network.cutOff.add(b.system);
    onTestFinished(() => void cluster.network.cutOff.clear());
    plantPath(a, b.subnet, DOWN);
    await whyShows(a, db, {
      facts: { path: { path: 'down', mtu: null } },
      conclusion: { text: /pings that verify paths between a and b get no reply/ },
    });
  });
});

describe('why cannot examine', () => {
  test('a sender outside the subnet of this host', async () => {
    expect(await a.error(`why ${db} --from 192.168.8.1`)).toMatchObject({
      code: 'not-of-this-host',
      exitCode: 2,
      text: expect.stringMatching(containing(`(${a.subnet})`)),
    });
  });

  test('anything before the network configuration has arrived', async () => {
    plantSnapshot(a, null);
    expect(await a.error(`why ${db}`)).toMatchObject({ code: 'no-network', exitCode: 1 });
  });

  test('the path from a host without a subnet', async () => {
    plantSnapshot(a, { own: null });
    await whyShows(a, db, {
      facts: { owner: { kind: 'peer' }, ping: null },
      conclusion: { kind: 'unknown' },
    });
    expect((await a.error(`why ${db} --from ${addressOn(a, 99)}`)).text).toMatch(/subnet of this host\.$/);
  });

  test('packets if the kernel cannot be queried', async () => {
    vi.spyOn(a.system.kernel, 'forwarded').mockImplementation(() => {
      throw new KernelError('EPERM', 'look up a route', 'not permitted');
    });
    await whyShows(a, web, { facts: { here: null }, conclusion: { kind: 'unknown', text: /in the kernel/ } });
  });
});
