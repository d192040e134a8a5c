/** An enforced network between two learners whose only voter is off, while containers swap their addresses. */
import { once } from 'node:events';
import { afterAll, expect, onTestFinished, test } from 'vitest';
import type { Applications } from '../../../src/api/applications.ts';
import { becomes, passes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { fourHosts, voters } from '../../support/lab/cluster.ts';
import { open } from '../../support/lab/sockets.ts';
import { PROJECTS, SwappingProjects } from '../../support/lab/swapping-projects.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';

let site: SwappingProjects;
let a: Agent;
let b: Agent;
let d: Agent;
/** Joins only in the last step. */
let c: Agent;

useLab(async (lab) => {
  const hosts = await fourHosts(lab);
  // A router is between the learners, so their packets take the tunnel.
  site = await SwappingProjects.on(lab, [hosts.a, hosts.b, hosts.d]);
  c = new Agent(hosts.c);
  a = site.voter.agent;
  b = site.learners[0].agent;
  d = site.learners[1].agent;
});

afterAll(() => site[Symbol.asyncDispose]());

/** Replaces the input rules of both learners. */
async function filterInput(rules: string): Promise<void> {
  const table = `table inet lab { chain in { type filter hook input priority 0; ${rules} }; }`;
  for (const { host } of [b, d]) await host.run(['nft', `table inet lab; delete table inet lab; ${table}`]);
}

async function agentsConnectedTo({ host }: Agent): Promise<readonly string[]> {
  const sockets = await host.run(['ss', '-Htn', 'state', 'established', '( sport = 6473 or dport = 6473 )']);
  return [...new Set(sockets.match(/[\d.]+(?=\]?:\d+\s*$)/gm))];
}

async function why(): Promise<string> {
  const { address } = site.container('blog', site.learners[1]);
  const { stdout, stderr } = await b.cli(['why', address, '--from', 'blog-b']);
  return (stdout + stderr).replace(/\s+/g, ' ');
}

async function restartVoter(): Promise<void> {
  await a.agent();
  await passes('b needs only the voter', async () =>
    expect(await agentsConnectedTo(b)).toEqual([a.host.address]),
  );
}

test('where no list can travel, only the containers that have kept their addresses are connected', async () => {
  await filterInput('tcp dport 6473 reject with tcp reset;');
  await a.kill();
  await site.swap();
  for (const agent of [b, d]) await agent.reports('containers-unconfirmed');
  await site.connects(['steady']);
});

test('status, why and connections explain the drops, and suggest no label', async () => {
  await b.reports('containers-unconfirmed', 'cuts blog-b, shop-b off from the containers on d');
  await becomes('why', why, /a new address that host d has not confirmed/);
  const dropped = expect.objectContaining({
    client: expect.objectContaining({ name: 'blog-b' }),
    cause: expect.objectContaining({ code: 'container-unconfirmed' }),
  });
  const { denials = [] } = await b.prints<Applications>(['connections'], {
    connections: expect.arrayContaining([dropped]),
  });
  expect(denials.filter(({ client, server }) => client === server)).toEqual([]);
});

test('the learners exchange their lists through the tunnel, and then all projects work', async () => {
  await filterInput('iifname eth0 tcp dport 6473 reject with tcp reset;');
  await site.connects(PROJECTS);
  await site.swap();
  await site.connects(PROJECTS);
  await becomes('the sessions of b', () => agentsConnectedTo(b), expect.arrayContaining([d.tunnelAddress]));
  const aboutContainers = expect.objectContaining({ code: expect.stringMatching(/^containers-/) });
  await b.shows({ problems: expect.not.arrayContaining([aboutContainers]) });
});

if (LONG) {
  test('an open connection between containers that the log lacks outlasts a stop of the agent', async () => {
    await site.swap();
    await site.connects(PROJECTS);
    const client = site.container('blog', site.learners[0]);
    const socket = open(
      client.namespace,
      site.container('blog', site.learners[1]).address,
      80,
      client.address,
    );
    onTestFinished(() => void socket.destroy());
    await once(socket, 'connect');
    await d.stop();
    await b.reports('containers-unconfirmed');
    socket.write('hello');
    const [echo] = await once(socket, 'data', { signal: AbortSignal.timeout(30_000) });
    expect(`${echo}`).toBe('hello');
    await d.agent();
    await site.swap();
  });

  test('agents that start without the voter find each other', async () => {
    await filterInput('');
    for (const agent of [b, d]) await agent.kill();
    await site.swap();
    await Promise.all([b.agent(), d.agent()]);
    await site.connects(PROJECTS);
  });

  test('their session ends when the voter is back', restartVoter);

  test('nothing leaks while the voter hangs with open sessions', async () => {
    process.kill(a.program.pid, 'SIGSTOP');
    await site.swap();
    await site.connects(PROJECTS);
    await a.kill();
    await restartVoter();
  });

  test('why does not blame the policy when only the other host has changed', async () => {
    await filterInput('tcp dport 6473 reject with tcp reset;');
    await a.kill();
    await site.swap([site.learners[1]]);
    await d.reports('containers-unconfirmed');
    await b.reports('containers-stale');
    await site.connects(['steady']);
    await becomes('why', why, /^unknown: .*gets no updates about the containers on d/);
    await filterInput('');
    await site.connects(PROJECTS);
    await restartVoter();
  });

  test('a learner follows another one that has become the leader in its absence', async () => {
    await b.stop();
    await c.join(await a.createToken(), [a.host.address]);
    for (const name of ['c', 'd']) await a.json(['member', 'promote', name]);
    await voters([a, c, d], 3);
    await passes('d leads', () => d.ask('transferLeader', { node: 'd' }));
    await a.stop();
    await b.agent();
    await b.shows({ raft: { leader: { name: 'd' } } });
    await site.swap();
    await site.connects(PROJECTS);
  });
}
