/** `why` on named networks: slices, host access, DNS names and services. */

import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { resolveAs } from '../../../../../src/agent/extras/resolve-as.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { MARKS } from '../../../../../src/linux/firewall/marks.ts';
import { containing } from '../../../../support/expected.ts';
import type { TestCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { present, useSpiedCluster } from '../spied-cluster.ts';
import { addressOn, dropOn, whyShows } from './helpers.ts';

let a: TestHost;
let b: TestHost;
let cluster: TestCluster;
const at = { web: '', db: '', api1: '', api2: '', blog: '', shared: '' };

useSpiedCluster(['a', 'b'], async (hosts) => {
  ({ a, b, cluster } = hosts);
  await a.text('network create shop --subnet 10.200.0.0/16');
  await a.text('network create blog --subnet 10.201.0.0/16 --internal');
  const networks = ['shop'];
  const replica = { networks, aliases: ['backend'], labels: { 'io.tsflannel.service': 'api' } };
  at.web = (await a.runContainer('web', { networks, listens: [80] })).address;
  at.db = (await b.runContainer('db', { networks, listens: [5432] })).address;
  at.api1 = (await b.runContainer('api-1', { ...replica, listens: [80, 81] })).address;
  at.api2 = (await b.runContainer('api-2', { ...replica, listens: [80] })).address;
  at.blog = (await a.runContainer('wordpress', { networks: ['blog'] })).address;
  await b.runContainer('mysql', { networks: ['blog'] });
  at.shared = (await a.runContainer('shared')).address;
});

const beside = (address: string, last: number | string): string => address.replace(/\d+$/, `${last}`);

describe("this host's slice", () => {
  test('is probed from its gateway', async () => {
    const ping = vi.spyOn(a.system, 'pingOnce');
    await whyShows(a, at.web, {
      facts: { owner: { kind: 'own', subnet: beside(at.web, '0/24'), state: 'active' }, here: null },
      conclusion: {
        code: 'local',
        text: /on network shop on this host, and replies to pings\. Only a ping was tested[^.]*\.$/,
      },
    });
    expect(ping).toHaveBeenCalledWith(expect.objectContaining({ source: beside(at.web, 1), to: at.web }));
    await whyShows(a, `${at.web}:80`, { conclusion: { code: 'local', text: /TCP port 80/ } });
    await whyShows(a, `${at.web}:81`, { conclusion: { code: 'port-closed' } });
    await whyShows(a, beside(at.web, 99), {
      conclusion: { kind: 'unknown', text: /does not reply to its own host/ },
    });
  });

  test('has a filtered port if only pings get a reply', async () => {
    vi.spyOn(a.system, 'probePort').mockResolvedValue('filtered');
    await whyShows(a, `${at.web}:80`, { conclusion: { code: 'port-filtered' } });
  });
});

describe("another host's slice", () => {
  test('is probed as the sending container, over the path to that host', async () => {
    const probe = vi.spyOn(a.system, 'probeAsContainer');
    await whyShows(a, `${at.db}:5432 --from ${at.web}`, {
      facts: {
        network: 'shop',
        owner: { kind: 'peer', name: 'b', publicIp: b.address, subnet: beside(at.db, '0/24') },
        path: { path: 'direct' },
        there: { kind: 'view', view: { presence: 'answers' } },
        ping: { answered: true, rttMs: 0.2 },
        port: { number: 5432, state: 'open' },
      },
      conclusion: { code: 'works', text: /Path: direct\.$/ },
    });
    const probes = probe.mock.calls.slice(-2).map(([each]) => each);
    expect(probes).toEqual([null, 5432].map((port) => ({ from: at.web, to: at.db, port })));
  });

  test('tells a closed port from a missing container', async () => {
    await whyShows(a, `${at.db}:80`, {
      facts: { port: { state: 'closed' } },
      conclusion: { code: 'port-closed' },
    });
    await whyShows(a, `${beside(at.db, 99)}:80`, {
      facts: { ping: { answered: false, rttMs: null }, port: { state: 'filtered' } },
      conclusion: { code: 'nobody-there', text: /has the address [\d.]+\.$/ },
    });
  });

  test.each([null, 5432])('is untested if the probe for port %s cannot be sent', async (unable) => {
    vi.spyOn(a.system, 'probeAsContainer').mockImplementation(async ({ port }) =>
      port === unable ? { kind: 'unable' } : { kind: 'replied', rttMs: 1 },
    );
    await whyShows(a, `${at.db}:5432`, {
      conclusion: { kind: 'unknown', text: /was not tested/, fix: containing(`why ${at.db}:5432" on b`) },
    });
  });

  test("is not blocked by a foreign rule that exempts tsflannel's mark", async () => {
    dropOn(a, `-m mark ! --mark ${MARKS.sameNetwork.value}/${MARKS.sameNetwork.value}`);
    await whyShows(a, at.db, { conclusion: { kind: 'works' } });
    await whyShows(a, addressOn(b, 1), { conclusion: { text: /firewall rule on a .*--mark/ } });
  });
});

describe('a running container that is not on its bridge', () => {
  function detach(address: string): void {
    cluster.network.unresponsive.add(address);
    onTestFinished(() => void cluster.network.unresponsive.delete(address));
  }

  test('is named as the target', async () => {
    detach(at.db);
    await whyShows(a, at.db, { conclusion: { code: 'container-detached', fix: /"docker restart db" on b/ } });
    await whyShows(b, at.db, {
      conclusion: { kind: 'unknown', text: /^db on b is running with the address/ },
    });
  });

  test("is named as the sender, although its host's probes succeed", async () => {
    detach(at.web);
    await whyShows(a, `${at.db} --from web`, {
      conclusion: { code: 'container-detached', text: /^web on a/ },
    });
  });
});

test('an address in no slice is unassigned', async () => {
  await whyShows(a, '10.200.99.2', {
    facts: { owner: { kind: 'none', reservedFor: null } },
    conclusion: { code: 'no-lease', fix: /network inspect shop/ },
  });
});

test('networks are isolated from each other, and an internal one from the internet', async () => {
  const isolated = { facts: { ping: null }, conclusion: { code: 'networks-isolated' } };
  a.docker.createNetwork('private', '172.20.0.0/16');
  const local = (await a.runContainer('local', { networks: ['private'] })).address;
  for (const from of [at.shared, local]) await whyShows(a, `${at.db} --from ${from}`, isolated);
  for (const to of [at.blog, at.shared]) await whyShows(a, `${to} --from ${at.web}`, isolated);
  await whyShows(a, `${beside(at.web, 1)} --from ${local}`, { conclusion: { code: 'local' } });
  await whyShows(a, `8.8.8.8 --from ${beside(at.blog, 99)}`, { conclusion: { code: 'network-internal' } });
  expect(await a.error(`why ${at.web} --from ${beside(at.db, 99)}`)).toMatchObject({
    code: 'not-of-this-host',
  });
});

describe("this host's programs", () => {
  async function giveAccess(option: string): Promise<void> {
    await a.text(`network update shop ${option}`);
    onTestFinished(async () => void (await a.text('network update shop --no-host-access')));
  }

  /** As on a host without Docker. */
  function hideBridge(): void {
    const { links, addresses } = a.system.kernel;
    const others = addresses.filter(({ ip }) => ip !== beside(at.web, 1));
    const lookup = a.system.openForwardingLookup();
    vi.spyOn(a.system, 'openForwardingLookup').mockReturnValue({
      ...lookup,
      links: async () => ({ links, addresses: others }),
    });
  }

  test('get the command for host access, which repeats the hosts that have it', async () => {
    await whyShows(a, at.db, { conclusion: { kind: 'works', text: /update shop --host-access=a"/ } });
    await giveAccess('--host-access=b');
    await whyShows(a, at.db, { conclusion: { kind: 'works', text: /update shop --host-access=b,a"/ } });
    hideBridge();
    await whyShows(a, at.db, { conclusion: { code: 'no-bridge-here', text: /--host-access=b,a"/ } });
  });

  test.each(['--host-access', '--host-access=a'])('need no bridge with %s', async (option) => {
    await giveAccess(option);
    await whyShows(a, at.db, {
      conclusion: { kind: 'works', text: /Path: direct\. Only a ping was tested[^.]*\.$/ },
    });
    hideBridge();
    for (const target of [at.db, `${at.db}:5432`])
      await whyShows(a, target, { conclusion: { code: 'works', text: /has access to network shop/ } });
    for (const target of [beside(at.db, 99), `${at.db}:80`])
      await whyShows(a, target, { conclusion: { kind: 'unknown', text: /does not respond to this host/ } });
  });
});

describe('a name', () => {
  test("on another host is resolved by the cluster's DNS", async () => {
    await whyShows(a, 'db:5432 --from web', {
      facts: { ip: at.db, lookup: { resolver: 'cluster', addresses: [at.db] }, working: undefined },
      conclusion: { code: 'works' },
      service: undefined,
    });
  });

  test('with several addresses reports the one that fails, and those that work', async () => {
    await whyShows(a, 'backend:80 --from web', {
      facts: { working: undefined },
      conclusion: { code: 'works' },
    });
    await whyShows(a, 'backend:81 --from web', { facts: { ip: at.api2, working: [at.api1] } });
    await whyShows(a, 'backend:82 --from web', {
      facts: { working: undefined },
      conclusion: { code: 'port-closed' },
    });
  });

  test('that Docker resolves to another project names the namesake in its own', async () => {
    a.docker.createProjectNetwork('wiki', '172.21.0.0/16');
    await a.runContainer('shop-cache', { networks: ['shop'], compose: 'shop/cache' });
    await a.runContainer('wiki-cache', { networks: ['wiki_default'], compose: 'wiki/cache' });
    await a.runContainer('wiki', { networks: ['shop', 'wiki_default'], compose: 'wiki/app' });
    const shadowed = { container: 'wiki-cache', network: 'wiki_default' };
    await whyShows(a, 'cache --from wiki', { facts: { lookup: { resolver: 'runtime', shadowed } } });
  });

  test('is resolved in the same way for the failed lookups of connections', () => {
    const client = present(
      a.agent.extras.names?.containers.find(({ addresses }) => addresses.includes(toIp(at.web))),
    );
    expect(resolveAs(a.agent, client, 'db')).toEqual([at.db]);
    expect(resolveAs(a.agent, client, 'mysql')).toEqual([]);
    expect(resolveAs(a.agent, { ...client, addresses: [] }, 'db')).toEqual([]);
  });

  test('on another network is explained by the isolation', async () => {
    await whyShows(a, 'mysql --from web', {
      facts: { lookup: { resolver: 'cluster', addresses: [] } },
      conclusion: { code: 'networks-isolated' },
    });
  });

  test('that does not resolve for the sender is told apart from its address', async () => {
    const params = { ip: toIp(at.db), from: toIp(at.web), name: 'database' };
    expect((await a.ask('why', params)).conclusion).toMatchObject({
      code: 'name-unresolved',
      text: expect.stringContaining(`web can reach ${at.db}, but cannot resolve`),
    });
    const { facts, conclusion } = await a.ask('why', { ...params, ip: toIp('0.0.0.0') });
    expect(facts).toMatchObject({ ping: null, lookup: { addresses: [] } });
    expect(conclusion.text).toContain('web cannot resolve');
  });

  test("does not resolve if the sender's queries miss the agent", async () => {
    const obstacle = { text: 'Its queries go elsewhere.', fix: 'Recreate it.' };
    const obstacleFor = vi.spyOn(present(a.agent.extras.names), 'obstacleFor').mockReturnValue(obstacle);
    const unresolved = {
      facts: { lookup: { addresses: [] } },
      conclusion: { code: 'name-unresolved', ...obstacle },
    };
    for (const [name, from, isInternal] of [
      ['db', at.web, false],
      ['mysql', at.blog, true],
    ] as const) {
      const ip = toIp('0.0.0.0');
      expect(await a.ask('why', { ip, from: toIp(from), name })).toMatchObject(unresolved);
      expect(obstacleFor).toHaveBeenLastCalledWith(expect.objectContaining({ isInternal }), name);
    }
  });
});

describe('a service', () => {
  test('is examined at its replicas', async () => {
    const replicas = [
      { name: 'api-1', address: at.api1, node: { id: b.agent.cluster.nodeId, name: 'b' }, active: true },
      { name: 'api-2', address: at.api2, active: true },
    ];
    await whyShows(a, 'api:80 --from web', {
      service: { name: 'api', network: 'shop', replicas },
      conclusion: { code: 'works' },
    });
    await whyShows(a, 'api:81', {
      facts: { ip: at.api2, working: [at.api1] },
      conclusion: { code: 'port-closed' },
    });
  });

  test('is not examined at an unhealthy replica, and fails without any', async () => {
    const options = { networks: ['shop'], labels: { 'io.tsflannel.service': 'queue' } };
    const healthy = await a.runContainer('queue-1', options);
    const inspection = { State: { Health: { Status: 'unhealthy' } } };
    const unhealthy = await a.docker.run('queue-2', { ...options, inspection });
    cluster.network.unresponsive.add(unhealthy.address);
    const { service } = await whyShows(a, 'queue', {
      facts: { ip: healthy.address },
      service: { replicas: [{ active: true }, { active: false }] },
      conclusion: { kind: 'works' },
    });
    for (const name of ['queue-1', 'queue-2']) a.docker.removeContainer(name);
    await whyShows(a, `${service?.address}`, {
      service: { replicas: [] },
      conclusion: { code: 'no-replica' },
    });
  });
});

test('a client on an internal network is not told to set a DNS server for a host that it cannot reach', async () => {
  await whyShows(a, 'b:9100 --from wordpress', {
    facts: { lookup: { addresses: [] } },
    conclusion: { code: 'network-internal', fix: /^Also connect the container/ },
  });
});

test('two containers with one MAC address on a bridge are named as the target, as the sender, and by status', async () => {
  const mac = '02:42:0a:05:02:63';
  const { address } = await b.runContainer('original', { mac });
  await b.runContainer('elsewhere', { mac, networks: ['shop'] });
  await b.runContainer('twin', { mac });
  const conclusion = { code: 'container-mac-shared', text: /^original and twin on b have the same MAC/ };
  await whyShows(a, address, { conclusion });
  await whyShows(b, `${at.shared} --from original`, { conclusion });
  const found = (await b.problems()).filter(({ code }) => code === 'container-mac-shared');
  expect(found).toMatchObject([
    { text: expect.stringMatching(`${mac} on network bridge.*: original, twin`) },
  ]);
});
