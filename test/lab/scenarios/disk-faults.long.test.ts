/** A voter whose disk stalls or fills up: its agent stays in touch, and nobody counts on its vote. */

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { shownProblems } from '../../../src/api/problems/explain.ts';
import { becomes, passes, readOnce } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import { type Cluster, fourHosts, healthy, routed, startVoters } from '../../support/lab/cluster.ts';
import { Disk } from '../../support/lab/disk.ts';
import { useLab } from '../../support/lab/use-lab.ts';

describe('three voters, of which b has a faulty disk', () => {
  let cluster: Cluster;
  let disk: Disk;
  let a: Agent;
  let b: Agent;
  let c: Agent;

  useLab(async (lab) => {
    const hosts = await fourHosts(lab);
    disk = await Disk.create(join(hosts.b.directory, 'data'));
    cluster = await startVoters([hosts.a, hosts.b, hosts.c]);
    a = cluster.agent('a');
    b = cluster.agent('b');
    c = cluster.agent('c');
  });

  async function isInTouchButCannotVote(reason: string, code: string): Promise<void> {
    await passes('a names the disk of b', async () => {
      const { raft, problems } = await a.status();
      expect(shownProblems(problems).map(({ text }) => text)).toEqual([
        `The agent on b is running, but cannot vote: ${reason}.`,
      ]);
      expect(raft.failureTolerance).toBe(0);
    });
    await becomes('the problems of b', async () => shownProblems((await b.status()).problems), [{ code }]);
    for (const [from, to] of [
      [a, b],
      [b, a],
    ] as const) {
      const { id, name } = (await readOnce(to.status())).node;
      await becomes(`the status of ${name} on ${from.host.name}`, () => from.ask('hostStatus', { id }), {
        status: { node: { name } },
      });
    }
    expect((await c.refused(['leave', '--yes'])).code).toBe('costs-the-quorum');
  }

  test.each(['a', 'b'])(
    'with the leader %s, a stall that nobody has noticed keeps c from leaving',
    async (node) => {
      await a.ask('transferLeader', { node });
      await disk.stall();
      expect((await c.refused(['leave', '--yes', '--timeout', '30s'])).code).toBe('costs-the-quorum');
      await a.createToken();
      await disk.resume();
      await healthy(cluster.agents);
    },
  );

  test('with its database and its log stalled, the agent reports that and still repairs the kernel', async () => {
    const log = join(disk.path, 'agent.log');
    await b.stop();
    const command = b.commandLine(['agent', '--json', '--healthz-port', '9473']);
    const program = b.host.start(['sh', '-c', `exec "$@" 2>>${log}`, 'sh', ...command], { env: b.env });
    await b.ready(program);
    await healthy(cluster.agents);
    await disk.stall();
    await a.createToken();
    await isInTouchButCannotVote('writes to the disk hang', 'disk-stalled');
    await becomes(
      'the metrics',
      () => b.host.run(['curl', '-sf', '127.0.0.1:9473/metrics']),
      /^tsflannel_disk_stalled 1/m,
    );
    await b.host.ip(`route del ${a.subnet}`);
    await b.host.run(['nft', 'flush ruleset']);
    await passes('routes and rules are back', () => routed(cluster.agents));
    await disk.resume();
    await healthy(cluster.agents);
    await program.stop('SIGTERM');
    expect(readFileSync(log, 'utf8')).toMatch(/"disk-stalled".*"disk-recovered"/s);
    await b.agent();
  });

  test('a leader whose disk fills up stays in touch, also after a restart', async () => {
    await healthy(cluster.agents);
    await a.ask('transferLeader', { node: 'b' });
    await disk.fill();
    await passes('b fails to write', async () => {
      await a.createToken();
      expect((await b.status()).problems.map(({ code }) => code)).toContain('disk-unwritable');
    });
    await isInTouchButCannotVote('the disk is full', 'disk-unwritable');
    await b.stop();
    await disk.fill();
    await b.agent();
    await isInTouchButCannotVote('the disk is full', 'disk-unwritable');
  });
});
