/** An operator changes the voters and the leader and removes members, while the network and the cluster continue. */
import { describe, expect, test } from 'vitest';
import { becomes, passes, readOnce, until } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import {
  byName,
  containers,
  fourHosts,
  joinCluster,
  leaderOf,
  type Named,
  routed,
  startVoters,
  voters,
} from '../../support/lab/cluster.ts';
import type { Container, Lab } from '../../support/lab/lab.ts';
import { ping, startTraffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** Three voters and the learner d; each `describe` has its own. */
let agents: readonly Agent[];
let agent: Named<Agent>;

async function startFour(lab: Lab): Promise<void> {
  const { a, b, c, d } = await fourHosts(lab);
  const cluster = await startVoters([a, b, c]);
  agents = [...cluster.agents, await joinCluster(cluster, d)];
  agent = byName(agents.map((one) => [one.host.name, one]));
  await voters(agents, 3);
}

/** The names of the voters, as the leader knows them. */
async function voterNames(): Promise<readonly string[]> {
  const members = await (await leaderOf(agents)).members();
  return members.flatMap(({ name, role }) => (role === 'voter' ? [name] : [])).sort();
}

function hasThreeVotersWith(name: string): Promise<void> {
  return passes(`${name} is one of three voters`, async () => {
    const names = await voterNames();
    expect(names).toHaveLength(3);
    expect(names).toContain(name);
  });
}

/** A voter that does not lead. */
async function someFollower(): Promise<Agent> {
  const members = await readOnce((await leaderOf(agents)).members());
  return agent(members.find(({ role, leader }) => role === 'voter' && !leader)?.name ?? '');
}

describe('votes and leadership', () => {
  useLab(startFour);

  test('leadership is transferred to a named voter from any voter, and writes continue', async () => {
    const follower = await someFollower();
    const { name } = follower.host;
    const writes = Promise.all([1, 2, 3].map(() => follower.createToken()));
    expect(await follower.json(['member', 'transfer-leader', name])).toMatchObject({ leader: { name } });
    await writes;
    await follower.shows({ raft: { role: 'leader' } });
    expect(await follower.json(['member', 'transfer-leader', name]), 'again').toMatchObject({
      leader: { name },
    });
  });

  test('the leader chooses its successor if none is named', async () => {
    const before = await leaderOf(agents);
    const { leader } = await before.json<{ leader: { name: string } }>(['member', 'transfer-leader']);
    expect(leader.name).not.toBe(before.host.name);
    await agent(leader.name).shows({ raft: { role: 'leader' } });
  });

  test('a transfer to a learner exits 1, and a change requested by a learner exits 6', async () => {
    const leader = await leaderOf(agents);
    expect(await leader.refused(['member', 'transfer-leader', 'd'])).toMatchObject({
      code: 'cannot-lead',
      exitCode: 1,
    });
    for (const words of [['promote', 'd'], ['demote', 'a'], ['remove', 'a'], ['transfer-leader']]) {
      const error = await agent('d').refused(['member', ...words]);
      expect(error).toMatchObject({ code: 'not-a-voter', exitCode: 6 });
      expect(error.fix).toMatch(/\ba\b/);
    }
  });

  test('an unknown host exits 1, and an id prefix identifies a host', async () => {
    const leader = await leaderOf(agents);
    expect(await leader.refused(['member', 'promote', 'nobody'])).toMatchObject({ exitCode: 1 });
    const ids = (await readOnce(leader.members())).map(({ id }) => id);
    const [first = ''] = ids;
    expect(await leader.json(['member', 'promote', first.slice(0, 12)])).toMatchObject({
      node: { id: first },
    });
  });

  test('a learner is promoted in a pair, or to replace a demoted voter', async () => {
    const promoted = await agent('a').json(['member', 'promote', 'd']);
    expect(promoted).toMatchObject({ node: { name: 'd' }, role: 'learner', pending: expect.any(String) });
    const follower = await someFollower();
    const demoted = await agent('a').json(['member', 'demote', follower.host.name]);
    expect(demoted).toMatchObject({ role: 'learner', pending: null });
    const expected = ['a', 'b', 'c', 'd'].filter((name) => name !== follower.host.name);
    await becomes('the voters', voterNames, expected);
  });

  test('a demoted leader transfers leadership first', async () => {
    const leader = await leaderOf(agents);
    const members = await readOnce(leader.members());
    const learner = members.find(({ role }) => role === 'learner')?.name ?? '';
    await leader.json(['member', 'promote', learner]);
    const changed = await leader.json(['member', 'demote', leader.host.name]);
    expect(changed).toMatchObject({ role: 'learner', pending: null });
    expect((await leaderOf(agents)).host.name).not.toBe(leader.host.name);
    await hasThreeVotersWith(learner);
  });

  test('demoting a voter without a replacement exits 1 and says what to add', async () => {
    const leader = await leaderOf(agents);
    const error = await leader.refused(['member', 'demote', leader.host.name]);
    expect(error).toMatchObject({ code: 'too-few-voters', exitCode: 1 });
    expect(error.fix).toMatch(/token create --role voter/);
    expect(await readOnce(voterNames())).toHaveLength(3);
  });

  test("--wait quorum contacts the voters instead of trusting the leader's cached state", async () => {
    for (const one of agents) expect((await one.cli(['status', '--wait', 'quorum'])).code).toBe(0);
    const leader = await leaderOf(agents);
    const others = agents.filter((one) => one !== leader);
    // Paused agents keep their connections, so the leader has not missed them yet when it is asked.
    for (const one of others) one.program.kill('SIGSTOP');
    const asked = await leader.cli(['status', '--wait', 'quorum', '--timeout', '500ms']);
    for (const one of others) one.program.kill('SIGCONT');
    expect(asked.code).toBe(4);
  });
});

describe('removing hosts', () => {
  let box: Named<Container>;

  useLab(async (lab) => {
    await startFour(lab);
    box = await containers(lab, agents);
  });

  test('a removal that would break the quorum exits 1', async () => {
    const leader = await leaderOf(agents);
    const [dead, alive] = ['a', 'b', 'c'].map(agent).filter((one) => one !== leader);
    await dead?.kill();
    await leader.reports('voter-missing');
    const error = await leader.refused(['member', 'remove', alive?.host.name ?? '']);
    expect(error).toMatchObject({ code: 'costs-the-quorum', exitCode: 1 });
    await dead?.agent();
    await routed(agents);
  });

  test('a dead voter is removed, its subnet is kept for it, and it disturbs nobody when it returns', async () => {
    const dead = await someFollower();
    const leader = await leaderOf(agents);
    const { subnet } = dead;
    const name = dead.host.name;
    const traffic = await startTraffic([[box(leader.host.name), box(name)]]);
    await dead.kill();
    expect(await leader.json(['member', 'remove', name])).toMatchObject({ subnet, released: false });
    const leases = await readOnce(leader.leases());
    expect(leases.find((lease) => lease.subnet === subnet)).toMatchObject({ state: 'absent' });
    expect(await readOnce(leader.memberNames())).not.toContain(name);
    const { term } = (await readOnce(leader.status())).raft;
    await dead.agent();
    expect(dead.subnet).toBe(subnet);
    expect((await dead.cli(['status', '--wait', 'quorum', '--timeout', '3s'])).code).toBe(4);
    expect((await readOnce(leader.status())).raft).toMatchObject({ term, role: 'leader' });
    await leader.createToken();
    expect(await traffic.lost()).toBe(0);
    await dead.stop();
  });

  test('a learner replaces the removed voter', async () => {
    await hasThreeVotersWith('d');
  });

  test('removing the leader from another host elects a new one, and --yes releases its subnet', async () => {
    const leader = await leaderOf(agents);
    const { subnet } = leader;
    const other = await someFollower();
    const removed = await other.json(['member', 'remove', leader.host.name, '--yes']);
    expect(removed).toMatchObject({ subnet, released: true });
    await until(
      'another one leads',
      async () => (await other.status()).raft.leader?.name !== leader.host.name,
    );
    await other.createToken();
    const leased = async () => (await other.leases()).map((lease) => lease.subnet);
    await becomes('the leased subnets', leased, expect.not.arrayContaining([subnet]));
    expect(await ping(other.host, leader.host.address)).toMatchObject({ received: 1 });
  });
});
