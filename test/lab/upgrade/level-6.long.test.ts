/**
 * An upgrade of a cluster that uses feature level 6: container names are in its log and snapshots, its hosts have stored
 * options, and its run directories hold the settings that `down` restores.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, describe, expect, test } from 'vitest';
import type { NameEntry } from '../../../src/api/answers.ts';
import { passes } from '../../support/eventually.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent, executable } from '../../support/lab/agent.ts';
import {
  configFile,
  containers,
  fourHosts,
  type Hosts,
  type Named,
  routed,
  voters,
} from '../../support/lab/cluster.ts';
import type { Container, Host, Lab } from '../../support/lab/lab.ts';
import {
  commits,
  documentedCheck,
  exchange,
  hasInstalledSnapshot,
} from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { releaseUnderTest } from '../../support/releases/releases.ts';

const RESOLVER = '10.99.1.1';
const DNS_SERVER = join(import.meta.dirname, '../../../dist/test/support/dns-server.js');
const NETWORK = { Id: 'n'.repeat(64), Name: 'tsflannel', Driver: 'bridge' };
const OPTIONS = ['--fast-path', '--names=true', '--ip-masq', '--iface', 'eth0', '--healthz-port', '9100'];

const released = await unpackReleasedBuild(releaseUnderTest());
afterAll(() => released[Symbol.asyncDispose]());

describe('an upgrade of a cluster with container names', () => {
  let lab: Lab;
  let hosts: Hosts;
  let a: Agent;
  let b: Agent;
  let d: Agent;
  let token: string;
  let box: Named<Container>;
  let settingsBefore: string;
  const engines = new Map<Host, FakeEngine>();
  afterAll(async () => {
    for (const engine of engines.values()) await engine[Symbol.asyncDispose]();
  });

  useLab(async (made) => {
    lab = made;
    hosts = await fourHosts(lab);
    await hosts.router.start([process.execPath, DNS_SERVER]).line(/listening/);
    await hosts.b.run(['sysctl', '-w', 'net.ipv4.ip_forward=0']);
    settingsBefore = await settingsOf(hosts.b);
    [a, b] = [await agentOn(hosts.a, released.executable), await agentOn(hosts.b, released.executable)];
    d = await agentOn(hosts.d, released.executable);
    ({ token } = await a.init(['--peers', [a, b, d].map(({ host }) => host.address).join()]));
    await b.join(token, [hosts.a.address], OPTIONS);
    await d.join(token, [hosts.a.address]);
    await routed([a, b, d]);
    await voters([a, b, d], 3);
    for (const Names of [false, true])
      await a.ask('configSet', { config: { Network: '10.5.0.0/16', Names }, yes: false });
    box = await containers(lab, [a, b]);
    for (const agent of [a, b]) {
      box(agent.host.name).resolvConf(`nameserver ${RESOLVER}\n`);
      await agent.letOut();
    }
    startContainer(a, 'web', box('a').address);
    startContainer(b, 'db', box('b').address);
    await resolveEachOther();
  });

  async function agentOn(host: Host, path: string): Promise<Agent> {
    const engine = await FakeEngine.start();
    engine.networks = [NETWORK];
    engines.set(host, engine);
    host.resolvConf(`nameserver ${RESOLVER}\n`);
    return new Agent(host, path, { DOCKER_HOST: `unix://${engine.socket}` });
  }

  /** Starts a service of the Compose project `shop`. */
  function startContainer({ host }: Agent, service: string, address: string): void {
    const engine = engines.get(host);
    engine?.containers.push({
      Id: service,
      Names: [`/shop-${service}-1`],
      networks: [NETWORK.Id],
      address,
      aliases: [service],
      Labels: { 'com.docker.compose.project': 'shop', 'com.docker.compose.service': service },
    });
    engine?.emit({ Type: 'container', Action: 'start' });
  }

  function resolves(container: Container, name: string, address: string): Promise<void> {
    return passes(`${name} resolves on ${container.host.name}`, async () => {
      expect(await container.run(['getent', 'ahostsv4', name])).toContain(`${address} `);
    });
  }

  async function resolveEachOther(): Promise<void> {
    for (const name of ['db', 'db.b', 'shop-db-1.b.tsflannel.internal'])
      await resolves(box('a'), name, box('b').address);
    await resolves(box('b'), 'web', box('a').address);
    await resolves(box('b'), 'www.example.org', '192.0.2.1');
  }

  async function namesOn(agent: Agent): Promise<object> {
    const entries = await agent.json<readonly NameEntry[]>(['names']);
    return Object.fromEntries(entries.map(({ name, addresses }) => [name, addresses]));
  }

  const storedOptions = (): unknown => JSON.parse(readFileSync(join(b.dataDir, 'agent.json'), 'utf8'));
  const settingsOf = (host: Host): Promise<string> =>
    host.run(['sh', '-c', 'sysctl net.ipv4.ip_forward && iptables -S FORWARD | head -n 1']);

  test("DNS records and the configuration history are read from the previous release's snapshot file", async () => {
    const file = join(lab.directory, 'released.snapshot');
    await a.json(['snapshot', 'save', file]);
    expect(readFileSync(file, 'latin1')).toMatch(/"Names":false.*"shop-db-1"/);
    const inspect = ['snapshot', 'inspect', file];
    expect(await new Agent(hosts.c).json(inspect)).toMatchObject(await a.json<object>(inspect));
  });

  test('an upgraded host reads DNS records and history from its log, and keeps its stored options', async () => {
    const history = await b.json<object>(['config', 'history']);
    const options = storedOptions();
    await exchange(b, executable());
    await resolveEachOther();
    expect(storedOptions()).toEqual(options);
    expect(b.subnetEnv()).toMatchObject({ FLANNEL_IPMASQ: 'true' });
    await hosts.b.run(['curl', '-sf', '--noproxy', '*', 'http://127.0.0.1:9100/healthz']);
    const revisions = (entries: object): unknown => Object.values(entries).map(({ config }) => config);
    expect(revisions(await b.json(['config', 'history']))).toEqual(revisions(history));
  });

  test('hosts on the previous release are listed with the containers that they announce in DNS', async () => {
    await passes('the list', async () => {
      const { hosts: listed, containers: all } = await b.ask('applications', { withConnections: true });
      expect(listed.map(({ name, state }) => `${name} ${state}`)).toEqual(['a old', 'b ok', 'd old']);
      expect(all.map(({ name, stale }) => `${name} ${stale}`).sort()).toEqual([
        'shop-db-1 false',
        'shop-web-1 true',
      ]);
    });
    await expect(b.ask('hostChecks', { node: 'a' })).rejects.toThrow(/a runs an older version/);
  });

  test('the documented check passes on hosts of both versions, and fails on a broken host', async () => {
    for (const agent of [a, b, d]) expect(await documentedCheck(agent)).toMatchObject({ code: 0 });
    const foreignRoute = `${a.subnet} via 10.99.1.1 metric 0`;
    await hosts.b.ip(`route add ${foreignRoute}`);
    await b.reports('foreign-route');
    expect(await documentedCheck(b, 1)).toMatchObject({
      code: 1,
      stderr: expect.stringMatching(/"healthy": .*route/s),
    });
    await hosts.b.ip(`route delete ${foreignRoute}`);
    expect(await documentedCheck(new Agent(hosts.c), 1)).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('No agent is running'),
    });
  });

  test('new containers are found in both directions, whichever version leads', async () => {
    const address = (agent: Agent, last: number): string => agent.tunnelAddress.replace(/\d+$/, `${last}`);
    for (const [round, leader] of ['a', 'b'].entries()) {
      await voters([a, b, d], 3);
      await passes(`${leader} leads`, () => a.ask('transferLeader', { node: leader }));
      for (const agent of [a, b])
        startContainer(agent, `new${round}-${agent.host.name}`, address(agent, 50 + round));
      await resolves(box('a'), `new${round}-b`, address(b, 50 + round));
      await resolves(box('b'), `new${round}-a`, address(a, 50 + round));
    }
  });

  test('AllowedSources and named networks are rejected with the names of the hosts to upgrade, whichever version leads', async () => {
    const file = configFile(hosts.b, { Network: '10.5.0.0/16', AllowedSources: ['192.168.1.0/24'] });
    for (const leader of ['a', 'b']) {
      await passes(`${leader} leads`, () => a.ask('transferLeader', { node: leader }));
      await passes('the error names both hosts', async () =>
        expect(JSON.stringify(await b.refused(['config', 'set', file]))).toMatch(
          /"feature-level".*level 7\) on a(,| and) d\./,
        ),
      );
      const create = b.ask('networkCreate', { name: 'shop', subnet: null, internal: false });
      await expect(create).rejects.toThrow(/level 7\) on a(,| and) d\./);
    }
  });

  test('a host on the previous release gets the DNS records from a Raft snapshot of this build', async () => {
    // Enough entries for all hosts to write snapshots and drop the beginning of their logs.
    for (let count = 0; count < 220; count++) await b.createToken();
    const c = await agentOn(hosts.c, released.executable);
    await c.join(token, [hosts.b.address], ['--learner', '--healthz-port', '9100']);
    await hasInstalledSnapshot(c);
    await commits([a, b, c]);
    await passes('c has the names of a', async () => expect(await namesOn(c)).toEqual(await namesOn(a)));
    await c.json(['leave', '--yes']);
    await passes('a has forgotten c', async () =>
      expect(await a.json(['names'])).not.toContainEqual(expect.objectContaining({ nodeName: 'c' })),
    );
  });

  test("the last hosts start from the previous release's Raft snapshot without losing DNS records", async () => {
    const before = await namesOn(a);
    for (const agent of [d, a]) await exchange(agent, executable());
    await commits([a, b, d]);
    await resolveEachOther();
    await passes('a has all names', async () => expect(await namesOn(a)).toEqual(before));
  });

  test('down restores the settings that the release had saved in the run directory', async () => {
    expect(await settingsOf(hosts.b)).not.toBe(settingsBefore);
    // Forwarding would stay on for a bridge with containers.
    await hosts.b.ip('link delete docker0');
    await b.json(['down', '--purge', '--yes']);
    expect(await settingsOf(hosts.b)).toBe(settingsBefore);
    expect(await hosts.b.run(['nft', 'list', 'tables'])).not.toContain('flannel');
  });
});
