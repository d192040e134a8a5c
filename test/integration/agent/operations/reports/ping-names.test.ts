/** `ping` and `names`, which both find containers, services and hosts by name. */
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { becomes } from '../../../../support/eventually.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { leaseOf, plantRelay, plantSnapshot, present, useSpiedCluster } from '../spied-cluster.ts';
import { addressOn } from './helpers.ts';

let a: TestHost;
let b: TestHost;
const at = { web: '', db: '', cart: '', stock: '' };

useSpiedCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  await a.text('network create shop --subnet 10.200.0.0/16');
  at.web = (await a.runContainer('web', { compose: 'blog/web' })).address;
  at.db = (await b.runContainer('db')).address;
  const labels = { 'io.tsflannel.service': 'api' };
  at.cart = (await a.runContainer('cart', { networks: ['shop'], labels })).address;
  at.stock = (await b.runContainer('stock', { networks: ['shop'] })).address;
});

const ping = (words: string) => a.json(`ping --count 1 ${words}`);
const pingError = (words: string) => a.error(`ping --count 1 ${words}`);

describe('ping', () => {
  test("goes from this host's subnet to that of a host, and names the path", async () => {
    const pingOnce = vi.spyOn(a.system, 'pingOnce').mockResolvedValue({ kind: 'answered', rttMs: 1.23456 });
    const [source, ip] = [addressOn(a, 0), addressOn(b, 0)];
    const node = { id: b.agent.cluster.nodeId, name: 'b' };
    const answer = { source, ip, node, result: 'answered', rttMs: 1.235, path: 'direct', mtu: 1500 };
    for (const target of ['b', b.address]) expect(await ping(target)).toMatchObject(answer);
    expect(pingOnce).toHaveBeenCalledWith(
      expect.objectContaining({ source, to: ip, length: null, waitMs: 1_000 }),
    );
    expect(await ping('b --size 1472')).not.toHaveProperty('relay');
    expect(pingOnce).toHaveBeenCalledWith(expect.objectContaining({ length: 1500 }));
  });

  test('finds a container by name or address, here and on another host', async () => {
    const name = expect.stringMatching(/^db\./);
    for (const target of ['db', at.db])
      expect(await ping(target)).toMatchObject({ ip: at.db, name, node: { name: 'b' } });
    const local = { node: { id: a.agent.cluster.nodeId, name: 'a' }, path: 'local', mtu: null };
    expect(await ping('web')).toMatchObject({ ...local, ip: at.web });
    expect(await ping('a')).toMatchObject({ ...local, ip: addressOn(a, 0) });
  });

  test('prefers a host to a container of its name', async () => {
    await a.runContainer('b');
    onTestFinished(() => a.docker.removeContainer('b'));
    expect(await ping('b')).toMatchObject({ ip: addressOn(b, 0) });
  });

  test('rejects a name that two projects have', async () => {
    await b.runContainer('wiki-web', { compose: 'wiki/web' });
    onTestFinished(() => b.docker.removeContainer('wiki-web'));
    expect((await pingError('web')).text).toMatch(/blog.*wiki/);
  });

  test('exits 8 without a reply', async () => {
    const { code, stdout } = await a.run(`ping --count 1 ${addressOn(b, 99)} --json`);
    expect([code, JSON.parse(stdout)]).toMatchObject([8, { result: 'silent', rttMs: null, name: null }]);
  });

  test('reaches a named network from its gateway, and on other hosts only with host access', async () => {
    expect(await ping('cart')).toMatchObject({ source: at.cart.replace(/\d+$/, '1'), path: 'local' });
    expect(await pingError('stock')).toMatchObject({
      code: 'network-isolated',
      text: expect.stringContaining('network shop on host b'),
      fix: expect.stringContaining('--host-access=a'),
    });
    await a.text('network update shop --host-access=a');
    await becomes('the ping', () => ping('stock'), { source: addressOn(a, 0), ip: at.stock, path: 'direct' });
  });

  test('goes to a replica of a service, and fails without one', async () => {
    const [service] = await becomes('the services', () => a.ask('serviceList', {}), [{ replicas: [{}] }]);
    const { address } = present(service);
    expect(await ping(address)).toMatchObject({ ip: at.cart });
    const services = present(a.agent.extras.services);
    const catalog = {
      ...services.catalog,
      services: services.catalog.services.map((each) => ({ ...each, replicas: [] })),
    };
    vi.spyOn(services, 'catalog', 'get').mockReturnValue(catalog);
    expect(await pingError(address)).toMatchObject({ code: 'no-replica', exitCode: 1 });
  });

  test('names the relay of a path', async () => {
    plantRelay(a, b, a);
    expect(await ping('b')).toMatchObject({ path: 'wireguard', relay: 'a', mtu: 1380 });
  });

  test('goes to the new subnet of a host that moves, whose path is unverified', async () => {
    const old = leaseOf(b);
    plantSnapshot(a, {
      peers: [
        { ...old, state: 'draining' },
        { ...old, subnet: toCidr('10.6.0.0/24') },
      ],
    });
    expect(await ping('b')).toMatchObject({ ip: '10.6.0.0', path: 'unproven', mtu: null });
  });

  test('counts the longer header of IPv6, and needs an own subnet of that family', async () => {
    const pingOnce = vi.spyOn(a.system, 'pingOnce');
    plantSnapshot(a, { peers: [{ ...leaseOf(b), ipv6Subnet: toCidr('fd05:0:0:2::/64') }] });
    expect(await pingError('fd05:0:0:2::2')).toMatchObject({
      code: 'no-lease',
      text: expect.stringContaining('IPv6'),
    });
    plantSnapshot(a, { own: { ...leaseOf(a), ipv6Subnet: toCidr('fd05:0:0:1::/64') } });
    await ping('fd05:0:0:2::2 --size 1452');
    expect(pingOnce).toHaveBeenCalledWith(expect.objectContaining({ source: 'fd05:0:0:1::', length: 1500 }));
  });

  test('explains an unknown target, a missing socket and a missing subnet', async () => {
    expect(await pingError('192.168.8.1')).toMatchObject({ code: 'not-leased', exitCode: 1 });
    expect((await pingError('nobody')).code).not.toBe('not-leased');
    vi.spyOn(a.system, 'pingOnce').mockResolvedValue({ kind: 'unable' });
    expect(await pingError('b')).toMatchObject({ code: 'no-socket', exitCode: 1 });
    plantSnapshot(a, { own: null });
    expect(await pingError('b')).toMatchObject({ code: 'no-lease', exitCode: 1 });
  });
});

describe('names', () => {
  const shows = (words: string, expected: unknown) => becomes(words, () => a.json(words), expected);

  test('lists containers with their host, project and network', async () => {
    const entry = { kind: 'container', healthy: true, confirmed: true, service: undefined };
    const web = { name: /^web\./, names: expect.arrayContaining(['web']), addresses: [at.web] };
    await shows('names web', [{ ...entry, ...web, nodeName: 'a', project: 'blog', network: null }]);
    await shows('names stock', [{ ...entry, nodeName: 'b', project: null, network: 'shop' }]);
    expect(await a.run('names nobody')).toMatchObject({ code: 1 });
  });

  test('lists hosts and services too', async () => {
    await shows('names b', [{ kind: 'host', nodeName: 'b', confirmed: true }]);
    await shows('names api', [{ kind: 'service', nodeName: '', service: { replicas: [{ name: 'cart' }] } }]);
    const all: readonly { kind: string }[] = await a.json('names');
    expect(new Set(all.map(({ kind }) => kind))).toEqual(new Set(['container', 'host', 'service']));
  });

  test('marks an unhealthy container', async () => {
    await a.docker.run('sick', { inspection: { State: { Health: { Status: 'unhealthy' } } } });
    await shows('names sick', [{ healthy: false }]);
  });

  test('responds only once the kernel hands over the queries for the listed names', async () => {
    const failure = new Error('not flushed');
    vi.spyOn(present(a.agent.extras.names), 'flush').mockRejectedValue(failure);
    expect((await a.run('names')).code).toBe(1);
  });

  test('leaves out the containers of an unreachable host, unless they are requested', async () => {
    const names = present(a.agent.extras.names);
    const { scope } = names;
    vi.spyOn(names, 'scope', 'get').mockReturnValue(scope);
    const targets = scope.directory.targets.map((target) =>
      target.kind === 'container' && !target.host.isOwn
        ? { ...target, host: { ...target.host, liveness: 'lost' as const } }
        : target,
    );
    vi.spyOn(scope.directory, 'targets', 'get').mockReturnValue(targets);
    const hostsOf = async (withUnreachable: boolean) =>
      (await a.ask('names', { name: null, withUnreachable }))
        .filter(({ kind }) => kind === 'container')
        .map(({ nodeName }) => nodeName)
        .join('');
    expect(await hostsOf(false)).toMatch(/^a+$/);
    expect(await hostsOf(true)).toMatch(/^a+b+$/);
  });

  test('marks the containers of a host whose agent is down as unconfirmed', async () => {
    await b.stop();
    onTestFinished(async () => void (await b.start()));
    await shows('names db', [{ confirmed: false }]);
    await shows('names web', [{ confirmed: true }]);
    expect(await a.text('names db')).toContain('agent on b is unreachable');
  });
});
