/**
 * From a release to this build and back, host by host, as a package manager would: the agent is stopped, its program
 * exchanged, and started from the same data directory. Containers talk meanwhile.
 */
import { readFileSync, rmSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, describe, expect, test } from 'vitest';
import { becomes, until } from '../../support/eventually.ts';
import { Agent, executable } from '../../support/lab/agent.ts';
import { containers, fourHosts, type Hosts, healthy, routed, voters } from '../../support/lab/cluster.ts';
import type { Container, Host, Lab } from '../../support/lab/lab.ts';
import { ping, reaches, startTraffic } from '../../support/lab/probes.ts';
import {
  commits,
  documented,
  exchange,
  hasInstalledSnapshot,
  runScript,
} from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { releaseUnderTest } from '../../support/releases/releases.ts';

const released = await unpackReleasedBuild(releaseUnderTest());
afterAll(() => released[Symbol.asyncDispose]());

describe('an upgrade, host by host', () => {
  let lab: Lab;
  let hosts: Hosts;
  let agents: readonly [Agent, Agent, Agent];
  /** The host that joins with this build. */
  let late: Agent;
  let token: string;
  let subnets: readonly string[];
  let box: (name: string) => Container;

  useLab(async (made) => {
    lab = made;
    hosts = await fourHosts(lab);
    const { a, b, d } = hosts;
    const old = (host: Host): Agent => new Agent(host, released.executable);
    agents = [old(a), old(b), old(d)];
    const [first, second, third] = agents;
    const peers = agents.map(({ host }) => host.address).join(',');
    ({ token } = await first.init(['--peers', peers]));
    for (const agent of [second, third]) await agent.join(token, [first.host.address]);
    const config = { Network: '10.5.0.0/16', Backend: { Type: 'host-gw', MTU: 1_400 } };
    await first.ask('configSet', { config, yes: false });
    await routed(agents);
    await voters(agents, 3);
    subnets = agents.map(({ subnet }) => subnet);
    box = await containers(lab, agents);
  });

  /** Changes each host in turn to the build at `path`, with the manual's health check, and pings on both kinds of path. */
  async function roll(path: string): Promise<void> {
    const traffic = await startTraffic([
      [box('a'), box('b')],
      [box('d'), box('a')],
    ]);
    for (const agent of agents) {
      await exchange(agent, path);
      expect(await runScript(agent, documented('guides/upgrading.md', 'check'))).toMatchObject({ code: 0 });
      await voters(agents, 3);
      await commits(agents);
    }
    expect(await traffic.lost()).toBe(0);
    expect(agents.map(({ subnet }) => subnet)).toEqual(subnets);
    await routed(agents);
  }

  test("this build reads the same cluster state from the previous release's snapshot", async () => {
    const file = join(lab.directory, 'released.snapshot');
    await agents[1].json(['snapshot', 'save', file]);
    const fresh = new Agent(hosts.c);
    const inspect = ['snapshot', 'inspect', file];
    expect(await fresh.json(inspect)).toEqual(await agents[0].json(inspect));
    const { clusterId } = await fresh.json<{ clusterId: string }>(['snapshot', 'restore', file]);
    await agents[0].shows({ cluster: { id: clusterId } });
    expect((await fresh.cli(['down', '--purge', '--yes'])).code).toBe(0);
  });

  test('changes no lease and loses no packet in any mix of versions', async () => {
    await roll(executable());
    await healthy(agents);
    await becomes('the state', () => agents[0].ask('snapshotSave', {}), {
      data: { state: { state: { featureLevel: 11 } } },
    });
    const history = await agents[0].json<{ by: { name: string } }[]>(['config', 'history']);
    expect(history.map(({ by }) => by.name)).toEqual(['a', 'a']);
  });

  test('can be rolled back', async () => {
    await roll(released.executable);
  });

  test("the previous release's lease cache keeps containers connected when the database is lost", async () => {
    const [a, b, d] = agents;
    for (const agent of agents) expect(await agent.stop()).toBe(0);
    rmSync(join(d.dataDir, 'raft'), { recursive: true });
    await hosts.d.ip('route flush proto 139');
    d.executable = executable();
    await d.agent();
    expect(d.subnet).toBe(subnets[2]);
    expect(await ping(box('d'), box('a').address)).toMatchObject({ received: 1 });
    await d.reports('database-damaged');
    for (const agent of [a, b]) await agent.agent();
    await voters(agents, 3);
  });

  test('a host on this build joins a cluster whose leader runs the previous release', async () => {
    await agents[0].ask('transferLeader', { node: 'a' });
    late = new Agent(hosts.c);
    await late.join(token, [hosts.a.address]);
    expect(statSync(join(late.dataDir, 'raft')).mode & 0o777).toBe(0o700);
    await routed([...agents, late]);
    const container = await late.container(lab);
    await reaches(container, box('d').address);
  });

  test("both versions follow a CA rotation, and the previous release's token stays valid", async () => {
    const [a, b, d] = agents;
    const caOf = ({ dataDir }: Agent): unknown =>
      JSON.parse(readFileSync(join(dataDir, 'cluster.json'), 'utf8')).caCert;
    const before = caOf(a);
    await a.ask('memberRemove', { node: 'd', yes: false });
    await until('a new CA', async () => caOf(a) !== before && caOf(a) === caOf(b));
    expect((await d.cli(['down', '--purge', '--yes'])).code).toBe(0);
    await d.join(token, [hosts.a.address]);
  });

  test('the previous release can join and restart from a Raft snapshot of this build', async () => {
    const [a, b, d] = agents;
    await d.json(['leave', '--yes']);
    await exchange(b, executable());
    await b.ask('transferLeader', { node: 'b' });
    // Enough entries for this build to drop the beginning of its log.
    for (let count = 0; count < 220; count++) await b.createToken();
    d.executable = released.executable;
    await d.join(token, [hosts.b.address], ['--learner', '--healthz-port', '9100']);
    await hasInstalledSnapshot(d);
    await exchange(b, released.executable);
    // The late host has taken the vote of d, so it may lead now.
    await commits([a, b, d, late]);
  });
});
