/** A quorum is lost permanently: recovery on one survivor, the others come over, and what is left of the old epoch. */
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { becomes, readOnce } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  containers,
  directPaths,
  fourHosts,
  type Hosts,
  joinCluster,
  routed,
  startCluster,
  startVoters,
  voters,
} from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { ping, reaches, startTraffic, type Traffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

interface NewEpoch {
  readonly clusterId: string;
  readonly epoch: number;
  readonly token: string;
  readonly joinCommand: string;
}

interface Survey {
  readonly clusterId: string;
  readonly epoch: number;
  readonly role: string;
  readonly lastTerm: number;
  readonly lastIndex: number;
  readonly commitIndex: number;
  readonly members: readonly { readonly name: string }[];
  readonly leases: readonly { readonly subnet: string }[];
}

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const RECOVER = ['recover', '--force-new-cluster'];

const recover = (agent: Agent): Promise<NewEpoch> => agent.json<NewEpoch>([...RECOVER, '--yes']);
const survey = (agent: Agent): Promise<Survey> => agent.json<Survey>([...RECOVER, '--dry-run']);
const epochOf = (agent: Agent): number =>
  JSON.parse(readFileSync(join(agent.dataDir, 'cluster.json'), 'utf8')).epoch;

describe('two of three voters are lost, a voter and a learner survive', () => {
  let hosts: Hosts;
  let a: Agent;
  let b: Agent;
  let c: Agent;
  let d: Agent;
  let oldToken: string;
  let made: NewEpoch;
  let boxes: (name: string) => Container;
  let traffic: Traffic;
  const before = new Map<Agent, object>();
  const idAndSubnet = async (agent: Agent) => ({
    id: (await readOnce(agent.status())).node.id,
    subnet: agent.subnet,
  });

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    const cluster = await startVoters([hosts.a, hosts.b, hosts.c]);
    a = cluster.agent('a');
    b = cluster.agent('b');
    c = cluster.agent('c');
    d = await joinCluster(cluster, hosts.d);
    oldToken = cluster.token;
    await directPaths([a, b, c, d]);
    boxes = await containers(lab, [a, c, d]);
    for (const agent of [a, c, d]) before.set(agent, await idAndSubnet(agent));
  });

  test('recover exits 7 while an agent runs, and 2 without --force-new-cluster', async () => {
    expect(await c.refused([...RECOVER, '--yes'])).toMatchObject({ code: 'directory-in-use', exitCode: 7 });
    expect(await c.refused(['recover', '--yes'])).toMatchObject({ exitCode: 2 });
  });

  test('the survivors can be compared by the state that they hold', async () => {
    traffic = await startTraffic(
      [
        [boxes('c'), boxes('d')],
        [boxes('d'), boxes('a')],
      ],
      { intervalMs: 20 },
    );
    for (const agent of [a, b, c, d]) await agent.kill();
    const [voter, learner] = [await survey(c), await survey(d)];
    expect(voter).toMatchObject({ epoch: 1, role: 'voter' });
    expect(learner).toMatchObject({ clusterId: voter.clusterId, epoch: 1, role: 'learner' });
    for (const { members, leases, lastTerm, lastIndex } of [voter, learner]) {
      expect(members.map(({ name }) => name).sort()).toEqual(['a', 'b', 'c', 'd']);
      expect(leases).toHaveLength(4);
      expect(lastTerm).toBeGreaterThan(0);
      expect(lastIndex).toBeGreaterThan(0);
    }
  });

  test('recover without --yes describes its effect, exits 9 and changes nothing', async () => {
    const error = await c.refused(RECOVER);
    expect(error).toMatchObject({ exitCode: 9 });
    for (const name of ['a', 'b', 'd']) expect(error.text).toMatch(new RegExp(`\\b${name}\\b`));
    expect(epochOf(c)).toBe(1);
    expect(existsSync(join(c.dataDir, 'raft-2'))).toBe(false);
  });

  test('the survivor begins a new epoch and keeps its node id and its subnet', async () => {
    made = await recover(c);
    expect(made).toMatchObject({ epoch: 2, clusterId: (await survey(d)).clusterId });
    await c.agent();
    await c.shows({ raft: { role: 'leader', voters: 1, learners: 0 } });
    expect(await idAndSubnet(c)).toEqual(before.get(c));
    await c.hasMembers(['c']);
    expect(await readOnce(c.leases())).toHaveLength(4);
    expect(
      readdirSync(c.dataDir)
        .filter((name) => /^(raft|ca)\b/.test(name))
        .sort(),
    ).toEqual(['ca-2.key', 'raft-2']);
  });

  test("joining the other survivor with another cluster's token exits 7", async () => {
    const [, , digest = ''] = oldToken.split('.');
    const foreign = oldToken.replace(digest, `${'x'.repeat(42)}A`);
    expect(await d.refused(['join', foreign, hosts.c.address])).toMatchObject({
      code: 'in-another-cluster',
      exitCode: 7,
    });
    expect(epochOf(d)).toBe(1);
  });

  test('the other survivor joins the new epoch and keeps its node id and its subnet', async () => {
    await d.join(made.token, [hosts.c.address]);
    expect(await idAndSubnet(d)).toEqual(before.get(d));
    expect(epochOf(d)).toBe(2);
    await c.hasMembers(['c', 'd']);
    await routed([c, d]);
  });

  test('no ping between containers was lost, those of lost hosts included', async () => {
    expect(await traffic.lost()).toBe(0);
  });

  test('old members that return with their old data form a separate cluster and cause no disruption', async () => {
    await d.shows({ raft: { leader: { name: 'c' } } });
    const { term } = (await c.shows({ raft: { voters: 1, learners: 1 } })).raft;
    for (const agent of [a, b]) await agent.agent();
    await voters([a, b], 3);
    // The two have a quorum of the old epoch, and keep dialling the others.
    await a.createToken();
    await a.reports('newer-epoch', /\b[cd] is in epoch 2, this host is in epoch 1/);
    expect((await readOnce(c.status())).raft).toMatchObject({ role: 'leader', term, voters: 1, learners: 1 });
    expect(await readOnce(c.memberNames())).toEqual(['c', 'd']);
    expect((await readOnce(d.status())).raft).toMatchObject({ term, leader: { name: 'c' } });
    expect(await ping(boxes('d'), boxes('a').address)).toMatchObject({ received: 1 });
  });

  test('joining the older epoch from the newer one exits 7', async () => {
    const token = await a.createToken();
    await d.stop();
    expect(await d.refused(['join', token, hosts.a.address])).toMatchObject({
      code: 'older-epoch',
      exitCode: 7,
    });
    // A new host with that token must not pass over a contact of the newer epoch.
    const asNewHost = ['--data-dir', `${d.dataDir}-new`];
    const error = await d.refused(['join', token, hosts.c.address, hosts.a.address, ...asNewHost]);
    expect(error).toMatchObject({ code: 'wrong-cluster', exitCode: 6 });
    await d.agent();
    expect(epochOf(d)).toBe(2);
  });

  test('old members join the new epoch one by one, keep their subnets, and restore three voters', async () => {
    for (const agent of [a, b]) {
      await agent.stop();
      // While a joins, b still responds from the old epoch.
      await agent.join(made.token, [hosts.b.address, hosts.c.address]);
      expect(epochOf(agent)).toBe(2);
    }
    expect(await idAndSubnet(a)).toEqual(before.get(a));
    await voters([a, b, c], 3);
    await routed([a, b, c, d]);
    expect(await readOnce(c.leases())).toHaveLength(4);
    await a.reportsNo('newer-epoch');
    await reaches(boxes('c'), boxes('a').address);
  });
});

if (LONG)
  describe('only a learner survives', () => {
    let hosts: Hosts;
    let survivor: Agent;
    let lost: Agent;

    useLab(async (lab) => {
      hosts = await fourHosts(lab);
      const cluster = await startCluster([hosts.a, hosts.b]);
      lost = cluster.agent('a');
      survivor = cluster.agent('b');
    });

    test('the learner recovers despite leftovers of a killed attempt, and keeps its subnet', async () => {
      for (const agent of [lost, survivor]) await agent.kill();
      const { subnet } = survivor;
      mkdirSync(join(survivor.dataDir, 'raft-2'));
      for (const name of ['raft-2/CURRENT', 'raft-2.replica', 'ca-2.key'])
        writeFileSync(join(survivor.dataDir, name), 'half of it');
      expect((await recover(survivor)).epoch).toBe(2);
      await survivor.agent();
      expect(survivor.subnet).toBe(subnet);
      await survivor.shows({ raft: { role: 'leader', voters: 1 } });
    });

    test('a new host joins and gets a subnet that was never used', async () => {
      const token = await survivor.createToken();
      const fresh = new Agent(hosts.c);
      await fresh.join(token, [hosts.b.address]);
      expect([lost.subnet, survivor.subnet]).not.toContain(fresh.subnet);
    });

    test('recover exits 1 with advice if the database is corrupt', async () => {
      await survivor.kill();
      const database = join(survivor.dataDir, 'raft-2');
      for (const name of readdirSync(database).filter((file) => /\.(log|ldb)$/.test(file))) {
        const path = join(database, name);
        const bytes = readFileSync(path);
        bytes.fill(0xff, Math.floor(bytes.length / 4), Math.floor(bytes.length / 2));
        writeFileSync(path, bytes);
      }
      for (const words of [
        [...RECOVER, '--dry-run'],
        [...RECOVER, '--yes'],
      ]) {
        const error = await survivor.refused(words);
        expect(error).toMatchObject({ code: 'database-damaged', exitCode: 1 });
        expect(error.fix).toMatch(/another surviving host.*snapshot restore/);
      }
      expect(epochOf(survivor)).toBe(2);
    });

    test('recover exits 1 on a host that is in no cluster', async () => {
      expect(await new Agent(hosts.d).refused([...RECOVER, '--dry-run'])).toMatchObject({
        code: 'not-a-member',
        exitCode: 1,
      });
    });
  });

if (LONG)
  describe('a snapshot', () => {
    let hosts: Hosts;
    let agents: (name: string) => Agent;
    let clusterId: string;
    let file: string;
    let earlierToken: string;

    useLab(async (lab) => {
      hosts = await fourHosts(lab);
      const cluster = await startCluster([hosts.a, hosts.b]);
      agents = cluster.agent;
      clusterId = cluster.clusterId;
      file = join(lab.directory, 'cluster.snapshot');
    });

    test('can be saved on any member and inspected on a non-member', async () => {
      const saved = await agents('b').json<{ index: number }>(['snapshot', 'save', file]);
      expect(saved).toMatchObject({ clusterId, epoch: 1, file });
      const seen = await new Agent(hosts.c).json<object>(['snapshot', 'inspect', file]);
      expect(seen).toMatchObject({
        clusterId,
        epoch: 1,
        index: saved.index,
        config: { Network: '10.5.0.0/16' },
        members: [
          { name: 'a', role: 'voter', publicIp: hosts.a.address },
          { name: 'b', role: 'learner', publicIp: hosts.b.address },
        ],
        leases: [{ subnet: agents('a').subnet }, { subnet: agents('b').subnet }],
      });
    });

    test('is rejected with exit 1 if it is corrupt, and nothing is changed', async () => {
      const bytes = readFileSync(file);
      bytes[200] = (bytes[200] ?? 0) ^ 4;
      const damaged = `${file}.damaged`;
      writeFileSync(damaged, bytes);
      const fresh = new Agent(hosts.c);
      for (const words of [
        ['snapshot', 'inspect', damaged],
        ['snapshot', 'restore', damaged, '--yes'],
      ])
        expect(await fresh.refused(words)).toMatchObject({ code: 'snapshot-damaged', exitCode: 1 });
      expect(existsSync(join(fresh.dataDir, 'identity.json'))).toBe(false);
    });

    test('is not restored under a running agent or in another cluster (exit 7), or over a member without --yes (exit 9)', async () => {
      expect(await agents('a').refused(['snapshot', 'restore', file, '--yes'])).toMatchObject({
        exitCode: 7,
      });
      const other = new Agent(hosts.d);
      await other.init(['--network', '10.9.0.0/16']);
      await other.stop();
      expect(await other.refused(['snapshot', 'restore', file, '--yes'])).toMatchObject({
        code: 'in-another-cluster',
        exitCode: 7,
      });
      await agents('a').stop();
      expect(await agents('a').refused(['snapshot', 'restore', file])).toMatchObject({ exitCode: 9 });
      await agents('a').agent();
    });

    test('is restored on a fresh host as a new epoch, which the old hosts join with their subnets', async () => {
      for (const name of ['a', 'b']) await agents(name).kill();
      const fresh = new Agent(hosts.c);
      const made = await fresh.json<NewEpoch>(['snapshot', 'restore', file]);
      expect(made).toMatchObject({ clusterId, epoch: 2 });
      earlierToken = made.token;
      await fresh.agent();
      const { subnet } = agents('b');
      expect([agents('a').subnet, subnet]).not.toContain(fresh.subnet);
      await agents('b').join(made.token, [hosts.c.address]);
      expect(agents('b').subnet).toBe(subnet);
      await routed([fresh, agents('b')]);
    });

    test('restores a member that lost its database, with its node id and its subnet', async () => {
      const a = agents('a');
      const { subnet } = a;
      rmSync(join(a.dataDir, 'raft'), { recursive: true });
      const made = await a.json<NewEpoch>(['snapshot', 'restore', file, '--yes']);
      expect(made).toMatchObject({ clusterId, epoch: 2 });
      await a.agent();
      await a.shows({ lease: { subnet } });
      const { members } = await a.json<Survey>(['snapshot', 'inspect', file]);
      await becomes(
        'the members',
        () => a.members(),
        members.filter(({ name }) => name === 'a'),
      );
      expect(await readOnce(a.leases())).toHaveLength(2);
    });

    test('restored on two hosts gives one epoch number twice, and only the earlier host may join the later', async () => {
      const [a, b] = [agents('a'), agents('b')];
      const { subnet } = b;
      await a.stop();
      expect(await a.refused(['join', earlierToken, hosts.c.address])).toMatchObject({
        code: 'two-recoveries',
        exitCode: 7,
      });
      await a.agent();
      // The agent of b still runs.
      await b.join(await a.createToken(), [hosts.a.address]);
      expect(b.subnet).toBe(subnet);
      await becomes('the members', () => b.memberNames(), ['a', 'b']);
    });
  });
