/** `connections`, `ps`, and `doctor` for another host, on real kernels. Host a votes, d is a learner behind VXLAN. */
import { afterAll, describe, expect, onTestFinished, test } from 'vitest';
import { type Applications, type Connection, FAILURE_SECONDS } from '../../../src/api/applications.ts';
import type { ReportedCheck } from '../../../src/api/checks.ts';
import { endName } from '../../../src/api/connections.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { becomes, passes } from '../../support/eventually.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  addIpv6,
  configFile,
  containers,
  DUAL_STACK,
  fourHosts,
  type Hosts,
  routed,
} from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { isBlocked, listen, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

let hosts: Hosts;
let engine: FakeEngine;
afterAll(() => engine[Symbol.asyncDispose]());
let [a, d] = [] as unknown as [Agent, Agent];
let [client, server] = [] as unknown as [Container, Container];

useLab(async (lab) => {
  hosts = await fourHosts(lab);
  await addIpv6(hosts);
  engine = await FakeEngine.start();
  [a, d] = [new Agent(hosts.a, undefined, { DOCKER_HOST: `unix://${engine.socket}` }), new Agent(hosts.d)];
  const { token } = await a.init(['--ip-masq', '--config', configFile(hosts.a, DUAL_STACK)]);
  await d.join(token, [hosts.a.address]);
  await routed([a, d]);
  const box = await containers(lab, [a, d]);
  [client, server] = [box('a'), box('d')];
  await listen(server, [8000, 8001, 8002, 8003, 8004]);
  for (const address of server.addresses)
    await passes(`a path to ${address}`, () => seenAs(client, address, 8000));
});

const look = (from: Agent): Promise<Applications> => from.ask('applications', { withConnections: true });

function line({ client: from, server: to, port, publishedPort, outcome, count }: Connection): string {
  const ends = [from, to].map((end) => `${end.kind} ${endName(end)}`).join(' > ');
  return `${ends} ${publishedPort === null ? '' : `${publishedPort}:`}${port} ${outcome} ${count}`;
}

/** Waits until the connections to these ports are exactly the expected ones. */
function shows(
  from: Agent,
  ports: readonly number[],
  expected: readonly string[],
  timeoutMs?: number,
): Promise<void> {
  return passes(
    `the connections to ${ports}`,
    async () => {
      const { connections } = await look(from);
      const lines = connections.filter(({ port }) => ports.includes(port ?? 0)).map(line);
      expect(lines.sort()).toEqual(expected.toSorted());
    },
    timeoutMs,
  );
}

async function addTable(on: Namespace, chain: string): Promise<void> {
  await on.run(['nft', '-f', '-'], { input: `table ip test {\nchain test {\n${chain}\n}\n}\n` });
  onTestFinished(async () => void (await on.run(['nft', 'delete', 'table', 'ip', 'test'])));
}

const between = (family = 0): string =>
  `container ${client.addresses[family]} > container ${server.addresses[family]}`;

describe('connections', () => {
  test('a closed connection between two hosts counts once, in both address families', async () => {
    for (const address of [...server.addresses, server.address]) await seenAs(client, address, 8001);
    for (const viewer of [a, d])
      await shows(viewer, [8001], [`${between(0)} 8001 established 2`, `${between(1)} 8001 established 1`]);
  });

  test('refused attempts and those without a reply are told apart, and listed first', async () => {
    await addTable(hosts.d, 'type filter hook forward priority -10; tcp dport 7001 drop');
    await look(a);
    for (const port of [7001, 7002, 7002]) expect(await isBlocked(client, server.address, port)).toBe(true);
    await shows(a, [7001, 7002], [`${between()} 7001 no-reply 1`, `${between()} 7002 refused 2`]);
    const [first] = (await look(a)).connections;
    expect(first).toMatchObject({
      port: 7001,
      client: { node: { name: 'a' } },
      server: { node: { name: 'd' } },
    });
  });

  test("a refusal and a missing reply end with the client's first success", async () => {
    await hosts.d.run([
      'nft',
      'add table ip gap { chain gap { type filter hook forward priority -10; tcp dport 7003 drop; }; }',
    ]);
    await look(a);
    for (const port of [7003, 7004]) expect(await isBlocked(client, server.address, port)).toBe(true);
    await shows(a, [7003, 7004], [`${between()} 7003 no-reply 1`, `${between()} 7004 refused 1`]);

    await hosts.d.run(['nft', 'delete table ip gap']);
    await listen(server, [7003, 7004]);
    await passes('both failures are seconds old', async () => {
      const failures = (await look(a)).connections.filter(({ port }) => port === 7003 || port === 7004);
      expect(Math.min(...failures.map(({ ageSeconds }) => ageSeconds ?? 0))).toBeGreaterThan(1);
    });
    for (const port of [7003, 7004]) await seenAs(client, server.address, port);
    const working = [`${between()} 7003 established 1`, `${between()} 7004 established 1`];
    await shows(a, [7003, 7004], working, (FAILURE_SECONDS / 2) * 1_000); // before the failures expire by themselves
  });

  test('a published port shows the real client and the container behind it', async () => {
    await addTable(
      hosts.d,
      `type nat hook prerouting priority -100; tcp dport 80 dnat to ${server.address}:8002`,
    );
    for (const from of [client, client, hosts.a, hosts.c]) await seenAs(from, hosts.d.address, 80);
    const target = `container ${server.address} 80:8002 established`;
    await shows(
      a,
      [80, 8002],
      [
        `container ${client.address} > ${target} 2`,
        `host a > ${target} 1`,
        `external ${hosts.c.address} > ${target} 1`,
      ],
    );
  });

  test("tsflannel's own traffic and the probes of why are left out", async () => {
    const why = () => a.ask('why', { ip: toIp(server.address), from: null, port: 8003 });
    await becomes('why', why, { conclusion: { code: 'works' } });
    await seenAs(hosts.a, server.address, 8004);
    await shows(a, [0, 8003, 8004], [`host a > container ${server.address} 8004 established 1`]);
    const { connections } = await look(a);
    expect(connections.filter(({ server: to }) => to.kind !== 'container').map(line)).toEqual([]);
  });

  test('a learner sees no connection that does not touch its own host', async () => {
    await listen(hosts.c, [9000]);
    await seenAs(client, hosts.c.address, 9000);
    await shows(a, [9000], [`container ${client.address} > external ${hosts.c.address} 9000 established 1`]);
    const { connections } = await becomes('the view of d', () => look(d), {
      restricted: true,
      hosts: [{ state: 'ok' }, { state: 'ok' }],
    });
    expect(connections.filter(({ port }) => port === 9000)).toEqual([]);
  });
});

describe('diagnoses of another host', () => {
  test('a voter runs doctor there', async () => {
    const { stdout } = await a.cli(['doctor', '--host', 'd', '--json']);
    const checks: readonly ReportedCheck[] = JSON.parse(stdout);
    expect(checks.find(({ code }) => code === 'D01')).toMatchObject({ state: 'ok', done: [] });
  });
});

test('a learner lists the containers on cluster networks without images, and keeps them when their host is gone', async () => {
  const [shared, local] = ['s'.repeat(64), 'l'.repeat(64)];
  engine.networks = [
    { Id: shared, Name: 'tsflannel', Driver: 'bridge' },
    { Id: local, Name: 'private', Driver: 'bridge' },
  ];
  const Labels = { 'com.docker.compose.project': 'shop', 'com.docker.compose.service': 'web' };
  engine.containers.push(
    {
      Id: 'web',
      Names: ['/shop-web-1'],
      Image: 'nginx',
      Labels,
      networks: [shared],
      address: a.tunnelAddress.replace(/\d+$/, '50'),
    },
    { Id: 'vault', Names: ['/vault'], Image: 'vault', networks: [local], address: '172.18.0.2' },
  );
  engine.emit({ Type: 'container', Action: 'start' });
  const listed = async (on: Agent): Promise<readonly string[]> =>
    (await on.ask('applications', { withConnections: false })).containers.map(
      ({ name, service, image, stale }) => `${name} ${service} ${image}${stale ? ' stale' : ''}`,
    );
  await becomes('the list of the voter', () => listed(a), ['shop-web-1 web nginx', 'vault null vault']);
  await becomes('the list of the learner', () => listed(d), ['shop-web-1 web null']);
  await a.kill();
  await becomes('the list of the learner', () => listed(d), ['shop-web-1 web null stale']);
  await becomes('host a in the view of d', async () => (await look(d)).hosts[0], {
    name: 'a',
    state: 'unreachable',
    lastSeen: expect.any(String),
  });
});
