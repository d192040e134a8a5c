/** Upgrades of clusters that 1.3.0 has left at feature level 5, with a host that is off or too old. */
import { afterAll, describe, expect, test } from 'vitest';
import { becomes, readOnce } from '../../support/eventually.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent, executable } from '../../support/lab/agent.ts';
import {
  containers,
  fourHosts,
  type Hosts,
  healthy,
  type Named,
  routed,
  voters,
} from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { reaches, startTraffic } from '../../support/lab/probes.ts';
import { commits, exchange } from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { unpackTooOldBuild } from '../../support/releases/too-old.ts';

const NETWORK = { Id: 'n'.repeat(64), Name: 'tsflannel', Driver: 'bridge' };
/** The address to which the router translates that of host d. */
const PUBLIC_ADDRESS = '10.99.3.14';

const released = await unpackReleasedBuild('1.3.0');
const tooOld = await unpackTooOldBuild(10);
const engine = await FakeEngine.start();
afterAll(() => Promise.all([released, tooOld, engine].map((each) => each[Symbol.asyncDispose]())));

async function stateOf(agent: Agent): Promise<object> {
  return Object((await agent.ask('snapshotSave', {})).data.state).state;
}

function hasLevel(agent: Agent, featureLevel: number): Promise<object> {
  return becomes(`the state of ${agent.host.name}`, () => stateOf(agent), { featureLevel });
}

describe('an upgrade that begins with the learners, while one of them is off', () => {
  let hosts: Hosts;
  let a: Agent;
  let b: Agent;
  let c: Agent;
  let d: Agent;
  let box: Named<Container>;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    engine.networks = [NETWORK];
    a = new Agent(hosts.a, released.executable);
    b = new Agent(hosts.b, released.executable, { DOCKER_HOST: `unix://${engine.socket}` });
    c = new Agent(hosts.c, released.executable);
    d = new Agent(hosts.d, released.executable);
    const { token } = await a.init();
    for (const agent of [b, c, d]) await agent.join(token, [hosts.a.address], ['--learner']);
    await routed([a, b, c, d]);
    box = await containers(lab, [a, b, d]);
    await c.stop();
    await hasLevel(a, 5);
  });

  test('a host that has moved behind NAT gets its new address into the log of a 1.3.0 leader', async () => {
    await d.stop();
    await hosts.router.run([
      'nft',
      `table ip nat {
        chain in { type nat hook prerouting priority -100; ip daddr ${PUBLIC_ADDRESS} dnat to ${hosts.d.address}; }
        chain out { type nat hook postrouting priority 100; ip saddr ${hosts.d.address} snat to ${PUBLIC_ADDRESS}; }
      }`,
    ]);
    d.executable = executable();
    await d.agent(['--iface', 'eth0', '--public-ip', PUBLIC_ADDRESS]);

    const record = async () => (await a.members()).find(({ name }) => name === 'd');
    await becomes('the record of d', record, { publicIp: PUBLIC_ADDRESS, localAddress: hosts.d.address });
    await reaches(box('a'), box('d').address);
    await hasLevel(a, 9);
  });

  test("a Compose project's names are in that log too, so they outlast the agent of their host", async () => {
    await exchange(b, executable());
    engine.containers.push({
      Id: 'db',
      Names: ['/shop-db-1'],
      networks: [NETWORK.Id],
      address: box('b').address,
      aliases: ['db', 'db.example.org'],
      Labels: { 'com.docker.compose.project': 'shop', 'com.docker.compose.service': 'db' },
    });
    engine.emit({ Type: 'container', Action: 'start' });

    await becomes(
      'the log of a',
      async () => JSON.stringify(await stateOf(a)),
      /db\.example\.org.*"project":"shop"/,
    );
    await b.reportsNo('names-not-shared');
  });

  test("the voter's upgrade raises the level, and the rollback of all hosts loses no packet", async () => {
    const traffic = await startTraffic([
      [box('a'), box('b')],
      [box('d'), box('a')],
    ]);
    await exchange(a, executable());
    await hasLevel(a, 11);
    await commits([a, b, d]);

    for (const agent of [a, b, d]) await exchange(agent, released.executable);
    await commits([a, b, d]);
    expect(await traffic.lost()).toBe(0);
  });

  test('the host that was off returns with 1.3.0', async () => {
    await c.agent();
    await hasLevel(c, 11);
    await healthy([a, b, c, d]);
  });
});

describe('a learner that is older than 1.3.0, and knows only feature level 10', () => {
  let a: Agent;
  let b: Agent;
  let c: Agent;
  let d: Agent;
  let box: Named<Container>;
  let subnet: string;

  useLab(async (lab) => {
    const hosts = await fourHosts(lab);
    a = new Agent(hosts.a, released.executable);
    b = new Agent(hosts.b, released.executable);
    c = new Agent(hosts.c, released.executable);
    d = new Agent(hosts.d, tooOld.executable);
    const { token } = await a.init(['--peers', [a, b, c].map(({ host }) => host.address).join()]);
    for (const agent of [b, c]) await agent.join(token, [hosts.a.address]);
    await d.join(token, [hosts.a.address], ['--learner']);
    await voters([a, b, c], 3);
    box = await containers(lab, [b, d]);
    subnet = d.subnet;
  });

  test('is an error on an upgraded voter, keeps the level down, and keeps its routes', async () => {
    await exchange(b, executable());
    await b.reports('older-hosts', { severity: 'error', text: 'on d is older than 1.3.0' });
    await b.program.line(/"hosts":\["d"\],"event":"level-kept"/);
    await commits([a, b, c, d]);
    await hasLevel(d, 5);
    await reaches(box('b'), box('d').address);
  });

  test('cannot be promoted', async () => {
    expect(await b.refused(['member', 'promote', 'd'])).toMatchObject({ code: 'version-too-old' });
  });

  test('is skipped once it is off, although the leader runs 1.3.0', async () => {
    await a.ask('transferLeader', { node: 'a' });
    await d.stop();
    await hasLevel(a, 11);
    // Only b is upgraded. A stall of a may have made c the leader.
    expect((await readOnce(b.status())).raft.role).not.toBe('leader');
    await b.reportsNo('older-hosts');
  });

  test('cannot run at the new level, and returns with its subnet once it is upgraded', async () => {
    expect(await d.cli(['agent'])).toMatchObject({ stderr: expect.stringContaining('upgrade this host') });
    d.executable = executable();
    await d.agent();
    expect(d.subnet).toBe(subnet);
    await hasLevel(d, 11);
    await healthy([a, b, c, d]);
    await reaches(box('b'), box('d').address);
  });
});
