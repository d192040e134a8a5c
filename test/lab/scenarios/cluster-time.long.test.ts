/** The cluster time continues across restarts, reboots and recoveries: tokens expire, and the history keeps its times. */
import { readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { LeasePeriodEntry, TokenEntry } from '../../../src/api/answers.ts';
import { passes, readOnce, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { fourHosts, type Hosts, leaderOf, startCluster, startVoters } from '../../support/lab/cluster.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const HOUR_MS = 3_600_000;
const YEAR_MS = 365 * 24 * HOUR_MS;
/** Far less than the hours by which these tests move the time, and more than a busy machine adds. */
const TOLERANCE_MS = 5 * 60_000;

let hosts: Hosts;

/** Edits the checkpoint of a stopped agent as if its host had been switched off for `wallMs` by its wall clock. */
function wasDown({ dataDir }: Agent, wallMs: number): void {
  const path = join(dataDir, 'clock.json');
  const file = JSON.parse(readFileSync(path, 'utf8'));
  const boot = { ...file.boot, id: 'an earlier boot' };
  writeFileSync(path, JSON.stringify({ ...file, boot, wallMs: file.wallMs - wallMs }));
}

/** Waits until this agent says that the first host got its subnet so long ago. The cluster time never goes back. */
function expectAge(agent: Agent, ageMs: number): Promise<void> {
  return passes('the age of the first lease', async () => {
    const history = await agent.json<LeasePeriodEntry[]>(['leases', '--history', '10.5.0.0/16']);
    const shownMs = Date.now() - Date.parse(history.at(-1)?.from ?? '');
    expect(shownMs).toBeGreaterThan(ageMs);
    expect(shownMs).toBeLessThan(ageMs + TOLERANCE_MS);
  });
}

async function isListed(agent: Agent, token: string): Promise<boolean> {
  return (await agent.json<TokenEntry[]>(['token', 'list'])).some(({ id }) => token.includes(id));
}

async function expectExpired(agent: Agent, token: string): Promise<void> {
  const refusal = await new Agent(hosts.d).refused(['join', token, agent.host.address]);
  expect(refusal.code).toBe('token-expired');
}

describe('on a single host', () => {
  let agent: Agent;

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    agent = (await startCluster([hosts.a])).agent('a');
  });

  test('an expired token stays expired, even if the agent is killed and its checkpoint is lost', async () => {
    const { token } = await agent.ask('tokenCreate', { role: 'voter', ttlMs: 1_000, uses: null });
    await until('the token has expired', async () => !(await isListed(agent, token)));
    await expectExpired(agent, token);
    await agent.kill();
    rmSync(join(agent.dataDir, 'clock.json'), { force: true });
    rmSync(join(agent.dataDir, 'backups'), { recursive: true, force: true });
    await agent.agent();
    await expectExpired(agent, token);
  });

  test('a clock that is a year ahead after a reboot expires nothing', async () => {
    const token = await agent.createToken();
    await agent.stop();
    wasDown(agent, YEAR_MS);
    await agent.agent();
    await agent.createToken();
    expect(await isListed(agent, token)).toBe(true);
    await expectAge(agent, 0);
  });

  test('two days of power-off count toward token expiry and the history', async () => {
    const token = await agent.createToken();
    await agent.stop();
    wasDown(agent, 48 * HOUR_MS);
    await agent.agent();
    await expectExpired(agent, token);
    await expectAge(agent, 48 * HOUR_MS);
  });

  test('the downtime before a recovery counts in the history', async () => {
    await agent.stop();
    wasDown(agent, HOUR_MS);
    const { token } = await agent.json<{ token: string }>(['recover', '--force-new-cluster', '--yes']);
    await agent.agent();
    await expectAge(agent, 49 * HOUR_MS);
    expect(await isListed(agent, token)).toBe(true);
  });
});

describe('among three voters', () => {
  let agents: readonly Agent[];

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    ({ agents } = await startVoters([hosts.a, hosts.b, hosts.c]));
  });

  test('after a power cut the earliest estimate counts, and the lease of a late host stays active', async () => {
    const [a, b, c] = agents as [Agent, Agent, Agent];
    await Promise.all(agents.map((agent) => agent.stop()));
    wasDown(a, 48 * HOUR_MS);
    wasDown(b, 96 * HOUR_MS);
    await Promise.all([a.agent(), b.agent()]);
    await a.createToken();
    const leader = await leaderOf([a, b]);
    await expectAge(leader, 48 * HOUR_MS);
    await until('all leases are renewed', async () =>
      (await leader.leases()).every(({ expiresAt }) => Date.parse(expiresAt ?? '') > Date.now()),
    );
    expect((await readOnce(leader.leases())).map(({ state }) => state)).toEqual([
      'active',
      'active',
      'active',
    ]);

    // A host that reboots with a wrong clock does not move the time of a running cluster, not even as its leader.
    wasDown(c, 500 * HOUR_MS);
    await c.agent();
    await c.json(['member', 'transfer-leader', 'c']);
    await c.createToken();
    await expectAge(c, 48 * HOUR_MS);
  });
});
