/** `why --from` for containers that differ from what Docker has set up, and the layouts on which it was once wrong. */
import { beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import type { WhyAnswer } from '../../../../../src/api/answers.ts';
import type { Problem } from '../../../../../src/api/status.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { eventually, readOnce } from '../../../../support/eventually.ts';
import { containing, type Expected } from '../../../../support/expected.ts';
import type { RunOptions } from '../../../../support/in-process/fake-docker.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { plantSnapshot, snapshotOf, useSpiedCluster } from '../spied-cluster.ts';
import { dropOn, whyShows } from './helpers.ts';

const BRIDGE_FILTER = 'net/bridge/bridge-nf-call-iptables';
const INTERNET = '93.184.216.34';
/** Host a has the slices 10.200.1.0/24 and 10.201.1.0/24, and host b the next ones. */
const [RESOLVER, SCANNER, UNUSED, OUTSIDE] = ['10.200.1.2', '10.200.2.2', '10.200.2.99', '10.200.77.7'];

let a: TestHost;
let b: TestHost;
let unresponsive: Set<string>;

useSpiedCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  ({ unresponsive } = hosts.cluster.network);
  hosts.cluster.network.external.set(INTERNET, [80]);
  await a.text('network create mail --subnet 10.200.0.0/16');
  await a.text('network create web --subnet 10.201.0.0/16 --policy enforce');
  a.system.settings.set(BRIDGE_FILTER, '0');
  a.docker.createProjectNetwork('mail', '172.20.0.0/16');
  a.docker.createNetwork('sealed', '172.29.0.0/16', { Internal: true });
  a.docker.createNetwork('quiet', '172.21.0.0/16', {
    Options: { 'com.docker.network.bridge.enable_icc': 'false' },
  });
  await a.runContainer('resolver', { networks: ['mail'], listens: [80] });
  await b.runContainer('scanner', { networks: ['mail'], listens: [80] });
  await a.runContainer('cache', { networks: ['mail_default'], listens: [80] });
  await a.runContainer('wiki-db', { networks: ['web'], compose: 'wiki/db', listens: [80] });
});

/** Runs a container until the test ends. It is on the networks mail and mail_default unless the options name others. */
async function run(host: TestHost, name: string, options: RunOptions = {}): Promise<void> {
  onTestFinished(() => host.docker.removeContainer(name));
  await host.docker.run(name, { networks: ['mail', 'mail_default'], ...options });
}

function runOnHostNetwork(host: TestHost, name: string): void {
  onTestFinished(() => host.docker.removeContainer(name));
  host.docker.runOnHostNetwork(name);
  vi.spyOn(host.system, 'readNetworkStack').mockReturnValue({ devices: [], addresses: [], routes: [] });
}

function reported(host: TestHost, code: string): Promise<Problem> {
  return eventually(code, async () => (await host.problems()).find((problem) => problem.code === code));
}

const dns = (server: string): RunOptions => ({ inspection: { HostConfig: { Dns: [server] } } });
const untested = { facts: null, conclusion: { kind: 'unknown', text: /past tsflannel/ } } as const;
const reaches = (ip: string) => ({ facts: { ip }, conclusion: { kind: 'works' } }) as const;

type Case = readonly [
  what: string,
  client: RunOptions,
  target: string,
  expected: Expected<WhyAnswer> | typeof untested,
];

const CASES: readonly Case[] = [
  ['a resolver on its bridge', dns(RESOLVER), 'scanner', untested],
  ['a resolver on its bridge', dns(RESOLVER), 'resolver', reaches(RESOLVER)],
  ['a resolver on another host', dns(SCANNER), 'scanner', untested],
  ['a resolver on another host', dns(SCANNER), 'scanner.mail.tsflannel.internal', reaches(SCANNER)],
  ['a public resolver', dns('9.9.9.9'), 'scanner', reaches(SCANNER)],
  ['a resolver on loopback', { resolvConf: 'nameserver 127.0.0.1\n' }, 'resolver', untested],
  ['an empty resolv.conf', { resolvConf: '' }, 'scanner', untested],
  ['two kinds of servers', { resolvConf: 'nameserver 9.9.9.9\nnameserver 127.0.0.11\n' }, 'cache', untested],
  ['a rewritten resolv.conf', { resolvConf: 'nameserver 9.9.9.9\n' }, 'scanner', reaches(SCANNER)],
  [
    'a rewritten resolv.conf',
    { resolvConf: '# \u001b[2J\nnameserver 9.9.9.9\n' },
    'cache',
    {
      conclusion: { code: 'name-unresolved', text: /^The \/etc\/resolv.conf of client has 9.9.9.9 in place/ },
    },
  ],
  [
    'a rewritten resolv.conf, and an alias that only its host knows',
    { networks: ['mail_default'], aliases: ['itself'], resolvConf: 'nameserver 9.9.9.9\n' },
    'itself',
    { conclusion: { code: 'name-unresolved', text: /^The \/etc\/resolv.conf of client/ } },
  ],
  [
    'a rewritten resolv.conf, and an alias that a container of another network has as its name',
    { networks: ['mail_default'], aliases: ['wiki-db'], resolvConf: 'nameserver 9.9.9.9\n' },
    'wiki-db',
    { conclusion: { code: 'name-unresolved', text: /^The \/etc\/resolv.conf of client/ } },
  ],
  ['extra_hosts', { hosts: `${INTERNET}\tother SCANNER # comment\r\n` }, 'scanner', reaches(INTERNET)],
  ['extra_hosts', { hosts: `${INTERNET} host.docker.internal\n` }, 'host.docker.internal', reaches(INTERNET)],
  ['a comment in its hosts file', { hosts: `${INTERNET} other # scanner\n` }, 'scanner', reaches(SCANNER)],
  [
    'outdated extra_hosts',
    { hosts: `${UNUSED} scanner\n` },
    'scanner',
    { facts: { ip: UNUSED }, conclusion: { code: 'name-outdated', fix: /without the entry for scanner/ } },
  ],
  [
    'outdated extra_hosts, and an alias that only its host knows',
    { networks: ['mail_default'], aliases: ['itself'], hosts: `${UNUSED} itself\n` },
    'itself',
    {
      conclusion: {
        code: 'name-outdated',
        text: /not the address of client\./,
        fix: /without the entry for itself/,
      },
    },
  ],
  [
    'its own alias for loopback',
    { networks: ['mail_default'], aliases: ['itself'], hosts: '127.0.0.1 itself\n' },
    'itself',
    { conclusion: { kind: 'unknown', text: /client itself(?!.*not the address)/ } },
  ],
  [
    'a name for loopback',
    { hosts: '127.0.0.1 scanner\n' },
    'scanner',
    { facts: { ping: null }, conclusion: { kind: 'unknown', text: /client itself/ } },
  ],
  [
    'a hosts file that is too large',
    { hosts: '#'.repeat(2 << 20) },
    'scanner',
    { conclusion: { kind: 'unknown', text: /cannot read the \/etc\/hosts of client/ } },
  ],
  ['a hosts file that is too large', { hosts: '#'.repeat(2 << 20) }, SCANNER, reaches(SCANNER)],
  [
    'an address outside the slice',
    { networks: ['mail'], address: OUTSIDE },
    INTERNET,
    { conclusion: { code: 'container-outside-slice', fix: containing('"ipv4_address: 10.200.1.254"') } },
  ],
  [
    'an address outside the slice',
    { networks: ['mail'], address: OUTSIDE },
    'scanner',
    { conclusion: { code: 'container-outside-slice' } },
  ],
  [
    'an address outside the slice',
    { networks: ['mail'], address: OUTSIDE },
    'resolver',
    { conclusion: { kind: 'unknown', text: /fixed address 10.200.77.7/ } },
  ],
];

test.for(CASES)('a client with %s gets its own result (%#)', async ([, client, target, expected]) => {
  await run(a, 'client', client);
  await whyShows(a, `${target}:80 --from client`, Object(expected));
});

test('with br_netfilter, the queries to a resolver on the bridge reach the agent', async () => {
  a.system.settings.set(BRIDGE_FILTER, '1');
  onTestFinished(() => void a.system.settings.set(BRIDGE_FILTER, '0'));
  await run(a, 'client', dns(RESOLVER));
  await whyShows(a, 'scanner:80 --from client', reaches(SCANNER));
  await run(a, 'itself', { ...dns('10.200.1.53'), address: '10.200.1.53' });
  await whyShows(a, 'scanner:80 --from itself', Object(untested));
});

test.for([
  ['a neighbour', 'mail_default', '172.20.0.53', reaches(SCANNER)],
  ['a neighbour', 'sealed', '172.29.0.53', untested],
  ['the host', 'sealed', '172.29.0.1', untested],
] as const)(
  'queries through a Docker network reach the agent unless it is internal: %s on %s',
  async ([, network, server, expected]) => {
    a.system.settings.set(BRIDGE_FILTER, '1');
    onTestFinished(() => void a.system.settings.set(BRIDGE_FILTER, '0'));
    await run(a, 'neighbour', { networks: [network], address: server.replace(/\d+$/, '53') });
    await run(a, 'client', { ...dns(server), networks: ['mail', network] });
    await whyShows(a, 'scanner:80 --from client', Object(expected));
  },
);

test('with br_netfilter, a client outside its slice does not reach its neighbours either', async () => {
  a.system.settings.set(BRIDGE_FILTER, '1');
  onTestFinished(() => void a.system.settings.set(BRIDGE_FILTER, '0'));
  await run(a, 'client', { networks: ['mail'], address: OUTSIDE });
  await whyShows(a, 'resolver:80 --from client', { conclusion: { code: 'container-outside-slice' } });
  await whyShows(a, 'client:80 --from client', { conclusion: { kind: 'unknown' } });
});

test('a sidecar is examined in its own namespace, which is empty after a restart of its owner', async () => {
  await run(a, 'vpn');
  await run(a, 'torrent', { networkOf: 'vpn' });
  await whyShows(a, 'scanner:80 --from torrent', {
    facts: { client: 'torrent' },
    conclusion: { kind: 'works' },
  });
  const stackOf = a.system.readNetworkStack;
  const torrent = a.docker.running.find(({ name }) => name === 'torrent');
  const empty = { devices: [{ name: 'lo', hasSent: true }], addresses: [toIp('127.0.0.1')], routes: [] };
  vi.spyOn(a.system, 'readNetworkStack').mockImplementation((each) =>
    each.id === torrent?.id ? empty : stackOf(each),
  );
  for (const target of ['scanner', SCANNER])
    await whyShows(a, `${target}:80 --from torrent`, {
      conclusion: { code: 'no-route-here', fix: containing('"docker restart torrent"') },
    });
  await whyShows(a, 'scanner:80 --from vpn', reaches(SCANNER));
});

test('a server outside its slice is named by why and status, with the same free address', async () => {
  await run(b, 'redis', { networks: ['mail'], address: OUTSIDE });
  const { fix } = await reported(b, 'container-outside-slice');
  expect(fix).toContain('redis with "ipv4_address: 10.200.2.254"');
  for (const words of ['redis:80 --from resolver', `${OUTSIDE}:80 --from resolver`, 'redis'])
    await whyShows(a, words, { conclusion: { code: 'container-outside-slice', fix } });
});

test('the advice to join a network replaces a hostname with a dot, which other hosts do not resolve', async () => {
  await run(b, 'rabbit', { networks: ['web'], inspection: { Config: { Hostname: 'one.rabbit.test' } } });
  await whyShows(a, 'one.rabbit.test:80 --from resolver', {
    conclusion: { code: 'networks-isolated', fix: /Use the name rabbit\.$/ },
  });
});

test("no egress exception is advised for an address in another host's local network", async () => {
  await a.text('network create confined --subnet 10.202.0.0/16 --egress internet');
  await run(b, 'client', { networks: ['confined'] });
  // The simulated network connects all machines' addresses.
  unresponsive.add('172.20.0.2');
  onTestFinished(() => void unresponsive.delete('172.20.0.2'));
  const cause = { code: 'outside', text: containing('address of cache on a in a local network') } as const;
  await whyShows(a, '172.20.0.2:80 --from client', { conclusion: cause });
  // Another machine with that address replies to pings, and drops only the port.
  const ping = vi.spyOn(b.system, 'pingOnce').mockResolvedValue({ kind: 'answered', rttMs: 1 });
  await whyShows(a, '172.20.0.2:80 --from client', { conclusion: { code: 'egress-denied' } });
  ping.mockRestore();
  await a.text('network update confined --allow-to 172.20.0.2:80');
  await whyShows(a, '172.20.0.2:80 --from client', { conclusion: cause });
  await whyShows(a, '192.168.7.7:80 --from client', { conclusion: { code: 'egress-denied' } });
});

test('a client with the network mode host is tested against every address of a name, the nearest first', async () => {
  await a.text('network create site --subnet 10.203.0.0/16 --host-access');
  const replica = { networks: ['site'], aliases: ['front'] };
  await run(a, 'front-1', { ...replica, listens: [80, 81] });
  await run(b, 'front-2', { ...replica, listens: [80] });
  runOnHostNetwork(b, 'backup');
  const [far, near] = ['10.203.1.2', '10.203.2.2'];
  await whyShows(a, 'front.site.tsflannel.internal:80 --from backup', {
    facts: { ip: near, lookup: { addresses: [near, far] } },
    conclusion: { kind: 'works' },
  });
  await whyShows(a, 'front.site.tsflannel.internal:81 --from backup', {
    facts: { ip: near, working: [far] },
    conclusion: { kind: 'unknown', text: /Only some connections are affected/ },
  });
});

test('a paused holder of a name is not the cause if DNS gives a client with the network mode host another', async () => {
  await a.text('network create shop --subnet 10.205.0.0/16 --host-access');
  const replica = { networks: ['shop'], aliases: ['till'], listens: [80] };
  await run(a, 'till-1', replica);
  await run(b, 'till-2', replica);
  runOnHostNetwork(b, 'backup');
  for (const [host, name] of [
    [a, 'till-1'],
    [b, 'till-2'],
  ] as const) {
    const before = host.docker.containers;
    const paused = { State: 'paused', inspection: { State: { Status: 'paused' } } };
    const change = (containers: typeof before, Action: string): void => {
      host.docker.containers = containers;
      const ID = before.find(({ Names }) => Names.includes(`/${name}`))?.Id ?? '';
      host.docker.emit({ Type: 'container', Action, Actor: { ID } });
    };
    change(
      before.map((each) => (each.Names.includes(`/${name}`) ? { ...each, ...paused } : each)),
      'pause',
    );
    await whyShows(a, 'till.shop.tsflannel.internal:80 --from backup', {
      facts: { lookup: { addresses: [host === a ? '10.205.2.2' : '10.205.1.2'] } },
      conclusion: { kind: 'works' },
    });
    change(before, 'unpause');
  }
});

test.for(['six', 'store'])(
  "%s, a neighbour with only IPv6, is not said to be unresolved or nobody's name",
  async (name) => {
    a.docker.createNetwork('ipv6', 'fd00:6::/64', { EnableIPv6: true });
    onTestFinished(() => a.docker.removeNetwork('ipv6'));
    await run(a, 'six', { networks: ['ipv6'], aliases: ['store'], listens: [':::80'] });
    await run(a, 'client', { networks: ['mail', 'ipv6'] });
    await whyShows(a, `${name}:80 --from client`, {
      conclusion: { kind: 'unknown', text: /has no IPv4 address/ },
    });
  },
);

test('the advice to join a network says that its host access opens the container to those hosts', async () => {
  await a.text('network create jobs --subnet 10.204.0.0/16');
  await run(a, 'queue', { networks: ['jobs'], listens: [80] });
  const advises = (fix: RegExp) => whyShows(a, 'queue:80 --from scanner', { conclusion: { fix } });
  await advises(/^On b, run "docker network connect jobs scanner"\.$/);
  await a.text('network update jobs --host-access=b');
  await advises(/connect jobs scanner"\. The hosts with host access to jobs then reach scanner too\.$/);
});

describe("another project's database of the same name", () => {
  const app = { networks: ['web'], compose: 'blog/app' };
  const db = { networks: ['web'], compose: 'blog/db', listens: [80] };

  test('is not opened, and the advice is that of status', async () => {
    await run(a, 'blog-app', app);
    await run(b, 'blog-db', db);
    const { fix } = await reported(a, 'name-leads-to-forbidden');
    const { conclusion } = await whyShows(a, 'db:80 --from blog-app', {
      conclusion: { code: 'policy-denied', fix: /^Use db.blog.project.tsflannel.internal, / },
    });
    expect(fix).toContain(conclusion.fix);
  });

  test("is avoided by the container's name if the project has the alias only on another network", async () => {
    await run(a, 'blog-app', app);
    await run(b, 'blog-sql', { networks: ['web', 'mail'], compose: 'blog/sql', aliasesOn: { mail: ['db'] } });
    await whyShows(a, 'db:80 --from blog-app', {
      conclusion: { code: 'policy-denied', fix: /^Use blog-sql, / },
    });
  });

  test("is not opened while the project's own has stopped", async () => {
    await run(a, 'blog-app', app);
    await run(a, 'blog-db', db);
    a.docker.stopContainer('blog-db');
    await whyShows(a, 'db:80 --from blog-app', {
      conclusion: {
        code: 'container-stopped',
        text: /^blog-db .* leads to wiki-db/,
        fix: /docker logs blog-db/,
      },
    });
  });
});

test('a client outside its slice gets that advice, even if the name leads to another project', async () => {
  await run(a, 'shop-app', { networks: ['mail'], compose: 'shop/app', address: OUTSIDE });
  await run(b, 'shop-queue', { networks: ['mail'], compose: 'shop/queue' });
  await run(a, 'blog-queue', { networks: ['mail'], compose: 'blog/queue' });
  await run(b, 'blog-queue', { networks: ['mail'], compose: 'blog/queue' });
  await whyShows(a, 'queue:80 --from shop-app', {
    conclusion: { fix: /^Recreate shop-app with "ipv4_address/ },
  });
});

test('a client and a server outside their slices get one advice for both', async () => {
  await run(a, 'wireguard', { networks: ['mail'], address: OUTSIDE });
  await run(b, 'unbound', { networks: ['mail'], address: '10.200.77.8' });
  const fix = /wireguard with "ipv4_address: 10.200.1.254".* unbound with "ipv4_address: 10.200.2.254"/;
  for (const target of ['unbound', '10.200.77.8'])
    await whyShows(a, `${target}:80 --from wireguard`, { conclusion: { fix } });
});

describe('nothing is to be opened while a further obstacle is known:', () => {
  const withoutOpening = /^Correct the port in the client or in the server\. Then run this command again\.$/;

  test.for([
    ['policy-denied', 'a', 'web'],
    ['policy-denied', 'b', 'web'],
    ['networks-isolated', 'a', 'mail'],
    ['networks-isolated', 'b', 'mail'],
  ] as const)('%s, and a server on %s that listens on another port', async ([code, on, network]) => {
    await run(a, 'blog-app', { networks: ['web'], compose: 'blog/app' });
    const name = `${network}-${on}`;
    await run(on === 'a' ? a : b, name, { networks: [network], listens: [':::80'] });
    await whyShows(a, `${name}:81 --from blog-app`, {
      conclusion: { code, text: /not the only obstacle\. .* It listens on 80\./, fix: withoutOpening },
    });
    await whyShows(a, `${name}:80 --from blog-app`, { conclusion: { code, fix: /label|network create/ } });
  });

  test('a server without an open port is none, because it may be starting', async () => {
    await run(a, 'blog-app', { networks: ['web'], compose: 'blog/app' });
    await run(b, 'search', { networks: ['web'] });
    await whyShows(a, 'search:80 --from blog-app', { conclusion: { fix: /^To permit it/ } });
  });
});

test("the server's address on another network is no reason for a further one", async () => {
  await run(a, 'front', { networks: ['web', 'mail'], address: '10.201.1.77' });
  await whyShows(a, '10.201.1.77:80 --from resolver', {
    conclusion: { code: 'networks-isolated', text: /share network mail/, fix: 'Use front.' },
  });
});

test("no internal network is advised once the server's Docker has the nftables backend", async () => {
  const reload = (info: object): void => {
    b.docker.info = info;
    b.docker.emit({ Type: 'daemon', Action: 'reload', Actor: { ID: '', Attributes: {} } });
  };
  onTestFinished(() => reload({}));
  reload({ FirewallBackend: { Driver: 'nftables' } });
  await whyShows(a, 'scanner:80 --from cache', { conclusion: { fix: /create zz-scanner-cache"/ } });
});

describe("Docker's own rules are not blamed", () => {
  test('for an address that one of its networks hides', async () => {
    dropOn(a, '-d 172.21.0.0/16', 'FORWARD');
    await whyShows(a, '172.21.5.5:80 --from cache', {
      conclusion: { code: 'foreign-route', text: /subnet of network quiet/, fix: /another subnet/ },
    });
  });

  test('on a network with enable_icc=false', async () => {
    a.system.settings.set(BRIDGE_FILTER, '1');
    onTestFinished(() => void a.system.settings.set(BRIDGE_FILTER, '0'));
    dropOn(a, '-d 172.21.0.0/16', 'FORWARD');
    for (const name of ['one', 'two']) await run(a, name, { networks: ['quiet'] });
    await whyShows(a, 'two --from one', { conclusion: { code: 'networks-isolated', text: /enable_icc/ } });
  });
});

describe('a UDP port', () => {
  test('is checked against the policy, and never said to work', async () => {
    await run(a, 'blog-app', { networks: ['web'], compose: 'blog/app' });
    await whyShows(a, 'wiki-db:53/udp --from blog-app', {
      conclusion: { code: 'policy-denied', fix: containing('blog/app:53/udp') },
    });
    await whyShows(a, 'scanner:53/udp --from resolver', {
      facts: { udpPort: 53, port: undefined },
      conclusion: { kind: 'unknown', text: /only a ping was tested/ },
    });
  });

  test.for([
    ['5353', '5353:53/udp', 'UDP'],
    ['5353/udp', '5353:53', 'TCP'],
  ] as const)('%s of a host that publishes %s is named', async ([port, published, protocol]) => {
    await run(a, 'pihole', { publish: [published] });
    for (const sender of ['', ' --from resolver'])
      await whyShows(a, `a:${port}${sender}`, {
        conclusion: { text: containing(`pihole publishes port 5353 on a only for ${protocol}.`) },
      });
  });
});

test('an outdated entry in extra_hosts is not simply removed if two projects have its name', async () => {
  await run(a, 'mail-store-1', { compose: 'mail/store' });
  await run(a, 'blog-store-1', { networks: ['mail'], compose: 'blog/store' });
  await run(a, 'mail-app-1', { networks: ['mail'], compose: 'mail/app', hosts: `${UNUSED} store\n` });
  await whyShows(a, 'store --from mail-app-1', {
    conclusion: { code: 'name-outdated', fix: /extra_hosts.* Use mail-store-1, or give/ },
  });
});

test('the name of a container selects it beside a Compose service of that name', async () => {
  await run(a, 'shop-web-1', { compose: 'shop/web' });
  await run(a, 'web');
  for (const client of ['shop-web-1', 'web'])
    await whyShows(a, `scanner:80 --from ${client}`, { facts: { client } });
});

test("queries about a host's own containers do not count against the rate limit", async () => {
  const request = { node: 'a', ip: toIp(RESOLVER), from: null };
  const answers = await readOnce(Promise.all(Array.from({ length: 12 }, () => a.ask('hostWhy', request))));
  expect(answers.map(({ conclusion }) => conclusion.kind)).toEqual(Array(12).fill('works'));
});

test('with the backend alloc, which has no DNS, turning DNS on is not advised', async () => {
  await a.text('network update mail --host-access');
  plantSnapshot(b, { config: { ...snapshotOf(b).config, Backend: { Type: 'alloc' } } });
  void b.agent.extras.services?.catchUp();
  runOnHostNetwork(b, 'backup');
  await whyShows(a, 'resolver.mail.tsflannel.internal:80 --from backup', {
    conclusion: { code: 'name-unresolved', text: /backend alloc/, fix: /^Use an address/ },
  });
});

describe("with DNS off on the client's host, that is the cause", () => {
  const expected = { conclusion: { code: 'name-unresolved', text: /^DNS is turned off on b/ } } as const;

  beforeAll(async () => {
    await a.text('network update mail --host-access');
    await b.stop();
    await b.start({ names: ['false'] });
  });

  test('for a name on another host', async () => {
    await whyShows(a, 'resolver:80 --from scanner', expected);
  });

  test("for a container in the host's network, wherever the holder of the name is", async () => {
    runOnHostNetwork(b, 'backup');
    await whyShows(a, 'resolver.mail.tsflannel.internal:80 --from backup', expected);
    await whyShows(a, 'scanner.mail.tsflannel.internal:80 --from backup', expected);
  });

  test('for a container with a rewritten resolv.conf', async () => {
    await run(b, 'client', { networks: ['mail'], resolvConf: 'nameserver 9.9.9.9\n' });
    await whyShows(a, 'resolver:80 --from client', expected);
  });

  test("if DNS is off on the server's host too", async () => {
    await a.text('config set Names=false');
    await eventually('no name of resolver', async () => !(await a.text('names')).includes('resolver'));
    await whyShows(a, 'resolver:80 --from scanner', expected);
  });
});
