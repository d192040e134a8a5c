/** `why --from` for packets that leave the cluster's networks: to neighbours, to the host and to the internet. */
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { observeSender } from '../../../../../src/agent/operations/reports/why-sender.ts';
import { hostCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import type { NetworkStack } from '../../../../../src/linux/proc/container-routes.ts';
import { readOnce } from '../../../../support/eventually.ts';
import { containing } from '../../../../support/expected.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { present, useSpiedCluster } from '../spied-cluster.ts';
import { addressOn, dropOn, whyShows } from './helpers.ts';

const BRIDGE_FILTER = 'net/bridge/bridge-nf-call-iptables';
const INTERNET = '93.184.216.34';
const [GATEWAY, APP, DB, CACHE] = ['172.20.0.1', '172.20.0.2', '172.20.0.3', '172.20.0.4'];
const [OTHER, VAULT, CAMERA] = ['172.21.0.2', '172.22.0.2', '172.23.0.2'];

let a: TestHost;
let shopBridge = '';
let shared = '';

useSpiedCluster(['a'], async (hosts) => {
  a = hosts.a;
  hosts.cluster.network.external.set(INTERNET, [443]);
  shopBridge = a.docker.createProjectNetwork('shop', '172.20.0.0/16');
  a.docker.createProjectNetwork('blog', '172.21.0.0/16');
  a.docker.createNetwork('private', '172.22.0.0/16', { Internal: true });
  a.docker.createNetwork('lan', '172.23.0.0/16', { Driver: 'macvlan' });
  await a.runContainer('app', { networks: ['shop_default'], compose: 'shop/app' });
  await a.runContainer('shop-db-1', {
    networks: ['shop_default'],
    compose: 'shop/db',
    aliases: ['database'],
    listens: [5432],
  });
  await a.runContainer('other', { networks: ['blog_default'], compose: 'blog/other' });
  await a.runContainer('vault', { networks: ['private'] });
  await a.runContainer('camera', { networks: ['lan'] });
  shared = (await a.runContainer('shared')).address;
});

describe('a neighbour', () => {
  test("is probed from the host's address on their network", async () => {
    const connect = vi.spyOn(a.system, 'probePort');
    await whyShows(a, `${DB}:5432 --from ${APP}`, {
      facts: { network: 'shop_default', from: APP, here: null, ping: null, port: { state: 'open' } },
      conclusion: { kind: 'works', code: 'local', text: /shop-db-1/ },
    });
    expect(connect.mock.lastCall?.[0]).toMatchObject({ source: GATEWAY, to: DB, port: 5432 });
    await whyShows(a, `${DB}:80 --from ${APP}`, {
      facts: { ping: { answered: true } },
      conclusion: { code: 'port-closed' },
    });
  });

  test('is resolved by Docker', async () => {
    await whyShows(a, 'db:5432 --from app', {
      facts: { ip: DB, lookup: { resolver: 'runtime', addresses: [DB], shadowed: undefined } },
      conclusion: { kind: 'works' },
    });
  });

  test('is found by an alias that a container of the cluster has too', async () => {
    onTestFinished(() => a.docker.removeContainer('database'));
    await a.runContainer('database');
    await whyShows(a, 'database:5432 --from app', { facts: { ip: DB }, conclusion: { kind: 'works' } });
  });

  test('that cannot be inspected may have any alias', async () => {
    const client = present(a.agent.extras.engine.client);
    const get = client.get.bind(client);
    const { id } = present(a.docker.running.find(({ name }) => name === 'shop-db-1'));
    vi.spyOn(client, 'get').mockImplementation((path, ...rest) => get(path.replace(id, 'gone'), ...rest));
    for (const name of ['database', 'shared'])
      await whyShows(a, `${name} --from app`, { conclusion: { kind: 'unknown', text: /may be an alias/ } });
  });

  test('that is recreated between two reads of Docker is resolved to its new address', async () => {
    const networks = ['blog_default'];
    const { address } = await a.runContainer('worker', { networks });
    await whyShows(a, `worker --from ${OTHER}`, { facts: { lookup: { addresses: [address] } } });
    await a.runContainer('worker', { networks, address: '172.21.0.50' });
    const { facts } = await readOnce(a.json(`why worker --from ${OTHER}`));
    expect(facts.lookup.addresses).toEqual(['172.21.0.50']);
  });

  test('that starts or stops after an earlier examination is seen', async () => {
    await whyShows(a, `${CACHE} --from ${APP}`, { conclusion: { code: 'nobody-here' } });
    await a.runContainer('cache', { networks: ['shop_default'] });
    await whyShows(a, `cache --from ${APP}`, { facts: { lookup: { addresses: [CACHE] } } });
    await whyShows(a, `${DB} --from ${CACHE}`, { facts: { network: 'shop_default' } });
    a.docker.removeContainer('cache');
    await whyShows(a, `${CACHE} --from ${APP}`, { conclusion: { code: 'nobody-here' } });
  });
});

describe('a rule in FORWARD', () => {
  test.each([
    ['with', DB, '1', 'firewall-here'],
    ['without', DB, '0', 'local'],
    ['with', INTERNET, '1', 'firewall-here'],
    ['without', INTERNET, '0', 'firewall-here'],
  ])('%s br_netfilter, for packets to %s (setting %s), gives %s', async (_, to, setting, code) => {
    dropOn(a, `-i ${shopBridge}`, 'FORWARD');
    const { read } = a.system.sysctls;
    vi.spyOn(a.system.sysctls, 'read').mockImplementation(async (key) =>
      key === BRIDGE_FILTER ? setting : await read(key),
    );
    await whyShows(a, `${to} --from ${APP}`, { conclusion: { code } });
  });

  test('blocks only the port that it names', async () => {
    dropOn(a, '-p tcp -m tcp --dport 443', 'FORWARD');
    await whyShows(a, `${INTERNET}:443 --from ${APP}`, { conclusion: { code: 'firewall-here' } });
    await whyShows(a, `${INTERNET} --from ${APP}`, { conclusion: { code: 'works' } });
  });

  test("between two of Docker's networks is their isolation", async () => {
    dropOn(a, `-i ${shopBridge}`, 'FORWARD');
    await whyShows(a, `${OTHER} --from ${APP}`, { conclusion: { code: 'networks-isolated' } });
  });
});

describe('the internet', () => {
  test('is reached through the gateway, also from the shared network', async () => {
    await whyShows(a, `${INTERNET}:443 --from ${APP}`, { conclusion: { code: 'works' } });
    await whyShows(a, `${INTERNET} --from ${shared}`, {
      facts: { network: 'bridge' },
      conclusion: { code: 'works' },
    });
    await whyShows(a, `93.184.216.35 --from ${APP}`, {
      conclusion: { kind: 'unknown', text: /does not respond/ },
    });
  });

  test.each([
    ['ENETUNREACH', 'no-route-here', /no route/],
    ['EHOSTUNREACH', 'no-route-here', /no route/],
    ['EINVAL', 'unknown', /rejects packets that arrive on br-\w+ \(EINVAL\)/],
  ])('is not probed if the kernel responds with %s', async (errno, code, text) => {
    vi.spyOn(a.system.kernel, 'forwarded').mockReturnValue(errno);
    await whyShows(a, `${INTERNET} --from ${APP}`, { facts: { ping: null }, conclusion: { code, text } });
  });

  test('is closed to an internal network, and so is the shared network', async () => {
    await whyShows(a, `${INTERNET} --from ${VAULT}`, {
      facts: { network: null },
      conclusion: { code: 'network-internal' },
    });
    await whyShows(a, `${addressOn(a, 99)} --from ${VAULT}`, { conclusion: { code: 'networks-isolated' } });
  });

  test('is not tested from a network that bypasses the host', async () => {
    await whyShows(a, `${INTERNET} --from ${CAMERA}`, {
      conclusion: { kind: 'unknown', text: /macvlan network lan/ },
    });
  });

  test("is not tested if the host has no address on the sender's network", async () => {
    const { links, addresses } = a.system.kernel;
    const others = addresses.filter(({ ip }) => ip !== GATEWAY);
    vi.spyOn(a.system.kernel, 'interfaces').mockResolvedValue({ links, addresses: others });
    await whyShows(a, `${INTERNET} --from ${APP}`, {
      conclusion: { kind: 'unknown', text: /cannot send a probe/ },
    });
  });
});

describe('the shared network', () => {
  test('is examined as such only between two of its containers', async () => {
    await whyShows(a, `${addressOn(a, 99)} --from ${shared}`, {
      facts: { network: 'bridge', here: { presence: 'absent' } },
    });
    await whyShows(a, `${addressOn(a, 1)} --from ${shared}`, {
      facts: { here: null },
      conclusion: { code: 'local' },
    });
    await whyShows(a, `${shared} --from ${APP}`, { facts: { network: 'shop_default', here: null } });
  });
});

describe("the sender's files", () => {
  test.for(['/etc/hosts', '/etc/resolv.conf'])('are not known if the host has replaced %s', async (path) => {
    vi.spyOn(a.system, 'outdatedMounts').mockReturnValue([path]);
    await whyShows(a, 'db:5432 --from app', {
      conclusion: { kind: 'unknown', text: containing(`cannot read the ${path} of app`) },
    });
  });

  test('do not show the DNS servers of daemon.json, which are read too', async () => {
    a.system.writeFile('/etc/docker/daemon.json', `{"dns": ["${DB}"]}`);
    onTestFinished(() => a.system.writeFile('/etc/docker/daemon.json', '{}'));
    const request = { ip: toIp(INTERNET), from: toIp(APP), name: 'web' };
    const sender = await observeSender(a.agent, request, new AbortController().signal);
    expect(sender?.dnsServers).toEqual([DB]);
  });
});

describe("the sender's own routing table", () => {
  const custom = {
    facts: { network: null },
    conclusion: { kind: 'unknown', text: /route or device of its own/ },
  };

  function change(changes: (stack: NetworkStack) => Partial<NetworkStack>): void {
    const read = a.system.readNetworkStack;
    vi.spyOn(a.system, 'readNetworkStack').mockImplementation((container) => {
      const stack = read(container);
      return stack && { ...stack, ...changes(stack) };
    });
  }

  const lost = {
    facts: { network: null },
    conclusion: { code: 'no-route-here', fix: /docker restart app"/ },
  };

  test.each([
    [
      'the gateway',
      INTERNET,
      'eth0',
      GATEWAY,
      { facts: { network: 'shop_default' }, conclusion: { code: 'works' } },
    ],
    ['the neighbour itself', DB, 'eth0', null, { conclusion: { code: 'local' } }],
    ['another container', INTERNET, 'eth0', DB, custom],
    ['a container that has stopped', INTERNET, 'eth0', '172.20.0.99', custom],
    ['an address on none of its networks', INTERNET, 'eth0', '10.99.0.1', custom],
    ['a device of its own', DB, 'tun0', null, custom],
    ['a blackhole', DB, null, null, lost],
  ])('decides if its next hop is %s', async (_, to, device, hop, expected) => {
    const route = { dst: hostCidr(toIp(to)), device, gateway: hop === null ? null : toIp(hop) };
    change(({ routes }) => ({ routes: [...routes, route] }));
    await whyShows(a, `${to} --from ${APP}`, expected);
  });

  test('may lack the default route', async () => {
    change(({ routes }) => ({ routes: routes.filter(({ gateway }) => gateway === null) }));
    await whyShows(a, `${INTERNET} --from ${APP}`, lost);
  });

  test('does not help a container that has changed its address', async () => {
    change(() => ({ addresses: [toIp('172.20.9.9')] }));
    await whyShows(a, `${DB} --from ${APP}`, custom);
  });

  test("is read from the container's process, and nothing works without it", async () => {
    const read = vi.spyOn(a.system, 'readNetworkStack').mockReturnValue(null);
    await whyShows(a, `${INTERNET} --from ${shared}`, {
      conclusion: { kind: 'unknown', text: /replies .* cannot read the interfaces and routes of shared/ },
    });
    const { id, pid } = a.docker.running.find(({ name }) => name === 'shared') ?? {};
    expect(read).toHaveBeenCalledWith({ id, pid });
  });

  test('may lead into a VPN, but not for a neighbour', async () => {
    change(({ devices }) => ({ devices: [...devices, { name: 'wg0', hasSent: true }] }));
    await whyShows(a, `${INTERNET} --from ${APP}`, custom);
    await whyShows(a, `${DB} --from ${APP}`, { conclusion: { code: 'local' } });
  });
});
