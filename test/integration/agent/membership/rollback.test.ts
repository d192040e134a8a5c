/** Hosts whose disk goes back to a VM snapshot: what they report, and that following the advice leads to one state. */

import { cpSync, existsSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { describe, expect, test } from 'vitest';
import { raftOptions } from '../../../../raft/core/options.ts';
import { monotonicMs } from '../../../../raft/runtime/clock.ts';
import { loadClusterFile } from '../../../../src/cluster/cluster-file.ts';
import { epochOf } from '../../../../src/cluster/recovery/epoch-order.ts';
import { adviceForDiskFault } from '../../../../src/cluster/recovery/running-host.ts';
import type { Fault } from '../../../../src/cluster/rpc/replica-status-protocol.ts';
import { decodeSnapshotFile } from '../../../../src/cluster/state/snapshot-file.ts';
import { TsflannelError, type UserError } from '../../../../src/lib/errors.ts';
import { becomes, until } from '../../../support/eventually.ts';
import { replicaOf } from '../../../support/in-process/agents.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
/** A host stores what it has seen of other disks once a second, and no event tells of that. */
const STORED_MS = 1_500;

/** Copies the host's data directory. The result stops its agent, and puts the copy back. */
async function takeImage(host: TestHost): Promise<() => Promise<void>> {
  const image = `${host.dataDir}.image`;
  await host.stop();
  cpSync(host.dataDir, image, { recursive: true });
  await host.start();
  return async () => {
    await host.stop();
    rmSync(host.dataDir, { recursive: true });
    cpSync(image, host.dataDir, { recursive: true });
  };
}

async function write(host: TestHost, entries: number): Promise<void> {
  for (let i = 0; i < entries; i++)
    await host.ask('tokenCreate', { role: 'learner', ttlMs: 60_000, uses: 1 });
}

/** Writes entries that change nothing, until a host that was off can only catch up by a snapshot. */
async function compactLog(host: TestHost): Promise<void> {
  const replica = host.agent.cluster.replica ?? expect.unreachable();
  const revoke = () =>
    replica.propose({ kind: 'token-revoke', tokenId: 'none' }, AbortSignal.timeout(60_000));
  await until('the leader keeps no entries for its peer', () =>
    [...replica.progress().values()].some(
      ({ lastActive }) => monotonicMs() - lastActive > raftOptions({}).electionTimeoutMsMax,
    ),
  );
  const target = replica.counters.snapshotsMade + 3;
  while (replica.counters.snapshotsMade < target) await Promise.all(Array.from({ length: 50 }, revoke));
}

/** Starts an agent that must give up, and returns why. */
async function failedStart(host: TestHost): Promise<UserError> {
  const outcome = await host
    .start()
    .then(() => host.stopped())
    .catch((error: unknown) => error);
  await host.stop();
  if (!(outcome instanceof TsflannelError)) throw new Error(`${host.name} ended with ${outcome}`);
  return outcome.refusal;
}

function hasNetworks(host: TestHost, names: readonly string[]): Promise<unknown> {
  const read = () => host.agent.network.dataPlane.snapshot?.networks?.list.map(({ name }) => name) ?? [];
  return becomes(`the networks of ${host.name}`, read, names);
}

function reportsDivergence(host: TestHost, text: RegExp): Promise<void> {
  return until(`${host.name} reports ${text}`, async () => {
    const { health, problems } = await host.status();
    return (
      health !== 'healthy' && problems.some((one) => one.code === 'history-diverged' && text.test(one.text))
    );
  });
}

async function recoverOn(chosen: TestHost, other: TestHost): Promise<void> {
  await Promise.all([chosen.stop(), other.stop()]);
  const { token } = await chosen.json('recover --force-new-cluster --yes');
  await chosen.start();
  await other.join(token, chosen);
}

function discardedNetworks({ dataDir }: TestHost): readonly string[] {
  const backups = join(dataDir, 'backups');
  return readdirSync(backups)
    .filter((name) => /^discarded-epoch-1-replica-\d+\.snapshot$/.test(name))
    .flatMap((name) => decodeSnapshotFile(readFileSync(join(backups, name))).state.networks)
    .map(({ name }) => name);
}

describe('an only voter that was rolled back, with a learner that may become a voter,', () => {
  test('stays stopped without the host that has detected it, names that host, and joins after a recovery there', async () => {
    const { a, b } = await testCluster(['a', 'b'], { role: 'voter' });
    const { subnet } = a;
    const revert = await takeImage(a);
    await write(a, 5);
    await a.text('network create before');
    await hasNetworks(b, ['before']);
    await revert();
    const error = await failedStart(a);
    expect(error).toMatchObject({
      code: 'rolled-back',
      exitCode: 6,
      text: expect.stringContaining('than b expects'),
    });
    expect(error.fix).toMatch(/^Run "tsflannel recover --force-new-cluster" on b,.*hands it the cluster/);
    await until('b gives the same advice', async () =>
      (await b.problems()).some(({ code, fix }) => code === 'peer-rolled-back' && fix === error.fix),
    );
    await b.stop();
    const { fix } = await failedStart(a);
    expect(fix).toMatch(
      /^Run "systemctl start tsflannel" on b .*If b is permanently lost.*--force-new-cluster" on a /,
    );
    expect(await a.error('status')).toMatchObject({ exitCode: 5, fix });
    expect(await a.json('recover --force-new-cluster --dry-run')).toMatchObject({ role: 'voter' });
    expect((await a.error('rejoin --timeout 100ms')).fix).toContain('recover --force-new-cluster');
    await recoverOn(b, a);
    await hasNetworks(a, ['before']);
    expect(a.subnet).toBe(subnet);
  });

  test.each([
    { terms: 'the same term', restarts: false },
    { terms: 'another term', restarts: true },
  ])(
    'and wrote in $terms while its peer was off is reported by both, with the losses',
    async ({ restarts }) => {
      const { a, b } = await testCluster(['a', 'b'], { role: 'voter' });
      const revert = await takeImage(a);
      await a.text('network create before');
      await hasNetworks(b, ['before']);
      await b.stop();
      await revert();
      await a.start();
      if (restarts) {
        await a.text('status --wait quorum');
        await a.restart();
      }
      await a.text('network create after');
      await write(a, 10);
      await b.start();
      for (const host of [a, b]) {
        await reportsDivergence(host, /Recovering on a loses network before\./);
        await reportsDivergence(host, /Recovering on b loses network after\./);
      }
      expect(b.agent.cluster.replica).toBeNull();
      await becomes('the routes of b', () => b.status(), { ready: true, routes: { missing: 0 } });
      if (restarts) {
        await a.stop();
        await until('the replica of b runs again', () => b.agent.cluster.replica !== null);
        await a.start();
        await until('the replica of b halts again', () => b.agent.cluster.replica === null);
      }
      await (restarts ? b.rejoin() : recoverOn(a, b));
      await hasNetworks(b, ['after']);
      expect(discardedNetworks(b)).toEqual(['before']);
      for (const host of [a, b])
        await becomes(`the health of ${host.name}`, () => host.status(), { health: 'healthy' });
    },
  );

  test('and has compacted its log and lost its list of applied commands does not overwrite its peer, whose state can be chosen', async () => {
    const { a, b } = await testCluster(['a', 'b'], { role: 'voter' });
    const revert = await takeImage(a);
    await a.text('network create before');
    await hasNetworks(b, ['before']);
    await b.stop();
    await revert();
    await a.start();
    await a.text('network create after');
    await compactLog(a);
    // Without that list, only the content of the snapshot can tell.
    await a.stop();
    rmSync(join(a.dataDir, 'trail.json'));
    await a.start();
    await b.start();
    for (const host of [a, b]) await reportsDivergence(host, /Recovering on a loses network before\./);
    expect(b.log.join('')).toContain('snapshot contradicts committed changes to network before');
    await becomes('the routes of b', () => b.status(), { ready: true, routes: { missing: 0 } });
    await recoverOn(b, a);
    await hasNetworks(a, ['before']);
    expect(discardedNetworks(a)).toEqual(['after']);
  });

  test('to before its peer joined is reported by both, also once a new host has that replica id', async () => {
    const { a, cluster } = await testCluster(['a']);
    const revert = await takeImage(a);
    const b = await cluster.join('b');
    await b.stop();
    await revert();
    await a.start();
    await write(a, 15);
    await b.start();
    for (const host of [a, b]) await reportsDivergence(host, /on a loses member b, lease 10.5.2.0\/24\./);
    await b.stop();
    await cluster.join('c');
    await b.start();
    for (const host of [a, b])
      await reportsDivergence(host, /on b loses member c, the other version of lease/);
  });
});

if (IS_LONG)
  test('a learner that was merely off accepts the snapshot of the only voter', async () => {
    const { a, b } = await testCluster(['a', 'b']);
    await a.text('network create before');
    await hasNetworks(b, ['before']);
    await b.stop();
    await a.text('network rm before --yes');
    await a.text('network create after');
    await compactLog(a);
    await b.start();
    await hasNetworks(b, ['after']);
    expect(b.agent.cluster.replica?.counters.snapshotsInstalled).toBe(1);
    await becomes('the health of b', () => b.status(), { health: 'healthy' });
  });

if (IS_LONG)
  test('a demoted founder that was rolled back to before its peers joined is reported, and rejoins', async () => {
    const { a, cluster } = await testCluster(['a']);
    const { subnet } = a;
    const revert = await takeImage(a);
    const b = await cluster.join('b');
    const voters = [b, await cluster.join('c'), await cluster.join('d')];
    for (const { name } of voters) await a.text(`member promote ${name}`);
    const { caCert } = a.agent.cluster.membership;
    await a.text('member demote a');
    await until('the voters have a CA that the founder does not know', () =>
      voters.every(({ agent }) => agent.cluster.replica?.credentials.shown.caCert !== caCert),
    );
    for (const host of voters) await host.stop();
    await revert();
    await a.start();
    await write(a, 60);
    for (const host of voters) await host.start();
    await reportsDivergence(a, /Recovering on a loses .*member b/);
    await a.stop();
    expect((await a.error('rejoin')).fix).toContain('"tsflannel rejoin ADDR"');
    await a.rejoin(undefined, [b]);
    for (const host of [a, b])
      await becomes(`the health of ${host.name}`, () => host.status(), { health: 'healthy' });
    expect(a.subnet).toBe(subnet);
  });

test('the rejoin that a voter advises has an address, unless the host knows a running host that has detected the rollback', async () => {
  const { a, b, c } = await testCluster(['a', 'b', 'c']);
  const replica = replicaOf(a);
  const member = replica.state?.members.get(b.agent.cluster.nodeId) ?? expect.unreachable();
  const running = { replica, epoch: epochOf(1, a.agent.cluster.membership.caCert), reports: [] };
  const stepFor = (fault: Fault | null) => adviceForDiskFault(running, { member, fault })?.step;
  const rolledBack = { kind: 'rolled-back', epoch: 1, unfit: [] } as const;
  const seenByC = { ...rolledBack, witness: c.agent.cluster.nodeId };

  const withAddress = { kind: 'rejoin', host: 'b', contact: `${a.address}:${a.port}` };
  expect([null, rolledBack, seenByC].map(stepFor)).toEqual([
    withAddress,
    withAddress,
    { kind: 'rejoin', host: 'b' },
  ]);
  await c.stop();
  await becomes('the step', () => stepFor(seenByC), withAddress);
});

test('a rolled-back host returns with its subnet only when asked, also from the same snapshot again', async () => {
  const { a, b } = await testCluster(['a', 'b']);
  const { subnet } = b;
  const revert = await takeImage(b);
  await write(a, 5);
  await a.text('network create shop');
  await hasNetworks(b, ['shop']);
  expect(await b.json('rejoin')).toEqual({ changed: false });
  for (const replicaId of [3, 4]) {
    await revert();
    expect(await failedStart(b)).toMatchObject({
      exitCode: 6,
      fix: expect.stringMatching(/^Run "tsflannel rejoin"/),
    });
    const outdated = readdirSync(join(b.dataDir, 'backups'));
    await b.rejoin();
    const renamed = outdated.map((name) => name.replace('epoch-1', 'discarded-epoch-1-replica-2'));
    expect(readdirSync(join(b.dataDir, 'backups'))).toEqual(expect.arrayContaining(renamed));
    await hasNetworks(b, ['shop']);
    expect([b.subnet, b.agent.cluster.membership.replicaId]).toEqual([subnet, replicaId]);
  }
  await b.stop();
  await b.text('down --purge --yes');
  expect(existsSync(b.dataDir)).toBe(false);
});

test("a learner's word leaves a voter that has other voters running, until one of those confirms it", async () => {
  const { a, b, c, cluster } = await testCluster(['a', 'b', 'c'], { role: 'voter' });
  const d = await cluster.join('d');
  await becomes('the voters', () => c.status(), { raft: { voters: 3, learners: 1 } });
  const revert = await takeImage(c);
  await write(a, 5);
  await c.text('status --wait quorum');
  // A new session shows how far the disk of c has got.
  for (const detector of [a, d]) {
    await detector.restart();
    await until(`${detector.name} has a session with c`, () =>
      replicaOf(detector).reachesAgent(replicaOf(c).id),
    );
  }
  await delay(STORED_MS);
  await Promise.all([a.stop(), b.stop(), revert()]);
  await c.start();
  await until('c reports the claim', async () =>
    (await c.problems()).some(({ code }) => code === 'learner-claim'),
  );
  expect(await loadClusterFile(c.dataDir)).not.toHaveProperty('rolledBack');
  await a.start();
  await expect(c.agent.stopped).rejects.toMatchObject({ refusal: { code: 'rolled-back' } });
});
