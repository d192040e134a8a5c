/** A host whose database is damaged keeps its data plane and comes back by itself; an old copy of one does not. */
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { becomes, readOnce, until } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import {
  type Cluster,
  containers,
  fourHosts,
  healthy,
  leaderOf,
  type Named,
  startCluster,
  startVoters,
  voters,
} from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { orderedPairs, ping, startTraffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** The files that hold the log, the write-ahead log last. */
function tables(agent: Agent): readonly string[] {
  const database = join(agent.dataDir, 'raft');
  return readdirSync(database)
    .filter((name) => /\.(log|ldb)$/.test(name))
    .sort((a, b) => Number(a.endsWith('.log')) - Number(b.endsWith('.log')))
    .map((name) => join(database, name));
}

function flipBytes(agent: Agent): void {
  for (const path of tables(agent)) {
    const bytes = readFileSync(path);
    for (let at = Math.floor(bytes.length / 3); at < bytes.length; at += 97)
      bytes[at] = (bytes[at] ?? 0) ^ 0x10;
    writeFileSync(path, bytes);
  }
}

/** Cuts off the end of the write-ahead log. LevelDB does not notice that; only the fence does. */
function cutTail(agent: Agent): void {
  const wal = tables(agent).at(-1) ?? '';
  truncateSync(wal, Math.max(0, readFileSync(wal).length - 700));
}

function deleteDatabase(agent: Agent): void {
  rmSync(join(agent.dataDir, 'raft'), { recursive: true });
}

describe('one of three voters', () => {
  let cluster: Cluster;
  let agents: readonly Agent[];
  let agent: Named<Agent>;
  let box: Named<Container>;

  useLab(async (lab) => {
    const { a, b, c } = await fourHosts(lab);
    cluster = await startVoters([a, b, c]);
    ({ agents, agent } = cluster);
    box = await containers(lab, agents);
  });

  /** Kills an agent, damages its database and starts it; resolves when it votes again and no ping was lost. */
  async function comesBack(name: string, damage: (agent: Agent) => void): Promise<void> {
    const victim = agent(name);
    const { subnet } = victim;
    const { node } = await readOnce(victim.status());
    const other = agents.find((one) => one !== victim)?.host.name ?? '';
    const traffic = await startTraffic(orderedPairs([box(name), box(other)]));
    await victim.kill();
    damage(victim);
    await victim.agent();
    await until(`${name} votes again`, async () => {
      const { raft, problems } = await victim.status();
      const isVoter = raft.role === 'leader' || raft.role === 'follower';
      return isVoter && problems.every(({ code }) => code !== 'database-damaged');
    });
    await voters(agents, 3);
    expect(await traffic.lost()).toBe(0);
    expect(victim.subnet).toBe(subnet);
    await victim.shows({ node: { id: node.id } });
    const member = async () => (await victim.members()).find((one) => one.name === name);
    await becomes(`the member ${name}`, member, { id: node.id, role: 'voter' });
  }

  test('recovers from a corrupt database, and quarantines the damaged files', async () => {
    await comesBack('b', flipBytes);
    expect(existsSync(join(agent('b').dataDir, 'raft.damaged-1'))).toBe(true);
  });

  test('recovers from a truncated log', async () => {
    await comesBack('c', cutTail);
  });

  test('recovers from a deleted database, even if it was the leader', async () => {
    await comesBack((await leaderOf(agents)).host.name, deleteDatabase);
  });

  test('leaves the cluster healthy and writable after its recovery', async () => {
    for (const one of agents) await one.createToken();
    await healthy(agents);
  });

  test('is rejected with exit 6 if its directory is an old copy, while its containers stay connected', async () => {
    const victim = agent('b');
    const copy = `${victim.dataDir}.copy`;
    await victim.stop();
    cpSync(victim.dataDir, copy, { recursive: true });
    await victim.agent();
    for (let i = 0; i < 20; i++) await victim.createToken();
    await victim.stop();
    rmSync(victim.dataDir, { recursive: true });
    cpSync(copy, victim.dataDir, { recursive: true });
    const program = victim.start(['agent']);
    expect(await program.exited).toBe(6);
    expect(program.stderr).toMatch(/rolled back or copied/);
    expect(await ping(box('b'), box('a').address)).toMatchObject({ received: 1 });
    expect(await readOnce(agent('a').memberNames())).toEqual(['a', 'b', 'c']);
  });
});

describe('the only voter', () => {
  let agent: Named<Agent>;
  let box: Named<Container>;

  useLab(async (lab) => {
    const { a, b } = await fourHosts(lab);
    const cluster = await startCluster([a, b]);
    ({ agent } = cluster);
    box = await containers(lab, cluster.agents);
  });

  test('keeps its data plane with a corrupt log, and rejects writes with recovery advice', async () => {
    const victim = agent('a');
    const { subnet } = victim;
    const traffic = await startTraffic(orderedPairs([box('a'), box('b')]));
    await victim.kill();
    flipBytes(victim);
    await victim.agent();
    expect(victim.subnet).toBe(subnet);
    await victim.reports('database-damaged');
    const error = await victim.refused(['token', 'create']);
    expect(error).toMatchObject({ code: 'raft-not-running', exitCode: 1 });
    // Their order depends on whether the learner has responded yet.
    for (const command of ['snapshot restore', 'recover --force-new-cluster'])
      expect(error.fix).toContain(command);
    expect(await traffic.lost()).toBe(0);
  });
});
