/** Two of three voters are gone: what continues, what waits, and what happens when they return. */
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { readOnce } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  type Cluster,
  containers,
  directPaths,
  fourHosts,
  type Named,
  routed,
  routeHas,
  startVoters,
} from '../../support/lab/cluster.ts';
import type { Container, Host, L2 } from '../../support/lab/lab.ts';
import { CONTAINER_FRAMES, dropOnSwitch } from '../../support/lab/packet-drops.ts';
import { KernelWatch, ping, reaches, startTraffic, type Traffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('two of three voters are killed', () => {
  let cluster: Cluster;
  let box: Named<Container>;
  let near: L2;
  let fourth: Host;
  let traffic: Traffic;
  let survivor: Agent;
  let subnet: string;

  useLab(async (lab) => {
    const { a, b, c, d, ...around } = await fourHosts(lab);
    near = around.near;
    cluster = await startVoters([a, b, c]);
    box = await containers(lab, cluster.agents);
    fourth = d;
    survivor = cluster.agent('c');
    subnet = survivor.subnet;
  });

  test('containers can still ping each other', async () => {
    await directPaths(cluster.agents);
    traffic = await startTraffic([[box('c'), box('a')]]);
    for (const name of ['a', 'b']) await cluster.agent(name).kill();
    expect(await ping(box('b'), box('a').address)).toMatchObject({ received: 1 });
  });

  test('status says no quorum and names who is missing, with exit code 4', async () => {
    // A follower notices by its election timeout, a leader by the answers that it does not get.
    await survivor.reports('no-quorum', /\b(a, b|b, a)\b/);
    const answer = await readOnce(survivor.cli(['status']));
    expect(answer.code).toBe(4);
    const { code, stdout } = await survivor.cli(['status', '--wait', 'quorum', '--timeout', '1s']);
    expect(code).toBe(4);
    expect(`${stdout}${answer.stdout}`).toMatch(/\ba\b[\s\S]*\bb\b/);
  });

  test('the surviving voter restarts from its disk with the same subnet and no kernel changes', async () => {
    const watch = await KernelWatch.start(survivor.host);
    await survivor.kill();
    rmSync(survivor.subnetFile);
    await survivor.agent();
    expect(survivor.subnet).toBe(subnet);
    expect(await watch.stop()).toEqual([]);
  });

  test('members, leases and routes can still be read from local state', async () => {
    await survivor.prints(['members'], [{ name: 'a' }, { name: 'b' }, { name: 'c' }]);
    await survivor.prints(['leases'], [{}, {}, {}]);
    expect(await survivor.json<unknown[]>(['routes'])).not.toHaveLength(0);
  });

  test('a join fails with exit code 4, names the missing hosts, and writes no subnet file', async () => {
    const joiner = new Agent(fourth);
    const error = await joiner.refused(['join', cluster.token, survivor.host.address, '--timeout', '4s']);
    expect(error.exitCode).toBe(4);
    expect(error.text + error.fix).toMatch(/\ba\b/);
    expect(error.text + error.fix).toMatch(/\bb\b/);
    expect(joiner.subnetEnv()).toBeUndefined();
  });

  test('the missing quorum is in the log', async () => {
    const line = await survivor.program.line(/"event":"no-quorum"/);
    expect(JSON.parse(line)).toMatchObject({ level: 'error', text: expect.stringMatching(/a, b|b, a/) });
  });

  test('the surviving voter becomes ready after a restart, even with its database deleted', async () => {
    await survivor.kill();
    rmSync(join(survivor.dataDir, 'raft'), { recursive: true });
    rmSync(survivor.subnetFile);
    await survivor.agent();
    expect(survivor.subnet).toBe(subnet);
    expect(await ping(box('c'), box('b').address)).toMatchObject({ received: 1 });
  });

  test('no ping is lost during the whole outage', async () => {
    expect(await traffic.lost()).toBe(0);
  });

  test('a failed direct path still fails over to the tunnel', async () => {
    await routeHas(survivor.host, cluster.agent('a').subnet, 'dev eth0');
    const heal = await dropOnSwitch(near, CONTAINER_FRAMES);
    await routeHas(survivor.host, cluster.agent('a').subnet, 'dev flannel.1');
    await heal();
  });

  test('a join succeeds once the voters return', async () => {
    const back = ['a', 'b'].map((name) => cluster.agent(name));
    for (const agent of back) await agent.agent();
    const joiner = new Agent(fourth);
    await joiner.join(cluster.token, [cluster.agent('a').host.address], ['--timeout', '60s']);
    await routed([...back, joiner]);
    await reaches(box('c'), box('a').address);
  });
});
