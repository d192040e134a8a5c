/** A voter that was off while a learner replaced another voter, and that returns when only the two of them are left. */
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test, vi } from 'vitest';
import { passes, until } from '../../../support/eventually.ts';
import { replicaOf } from '../../../support/in-process/agents.ts';
import { TestCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';

const COMMAND_MS = 60_000;

function hasCaKey(host: TestHost): boolean {
  const { credentials, state } = replicaOf(host);
  return credentials.authority(state) !== null;
}

/** Leaves only `promoted` running. `absent` still takes it for a learner, or has even missed its join. */
async function missPromotion(cluster: TestCluster, { missesJoin = false } = {}) {
  const { first, absent, demoted } = await cluster.start(['first', 'absent', 'demoted'], { role: 'voter' });
  await until('there are three voters', () => [first, absent, demoted].every(hasCaKey));
  if (missesJoin) await absent.stop();
  const promoted = await cluster.join('promoted');
  if (!missesJoin)
    await until('all know the learner', () => replicaOf(absent).raft.configuration.learners.length === 1);
  await absent.stop();
  await first.text('member promote promoted --timeout 60s');
  await first.text('member demote demoted --timeout 60s');
  await until('the new voter has the new CA key and its certificate', () => {
    const { state, id, credentials } = replicaOf(promoted);
    return (
      hasCaKey(promoted) &&
      state?.ca.holders.includes(id) === true &&
      credentials.shown.caCert === state.ca.certificates
    );
  });
  await Promise.all([first.stop(), demoted.stop()]);
  return { first, absent, promoted };
}

function write(host: TestHost): Promise<unknown> {
  return host.ask('tokenCreate', { role: 'learner', ttlMs: 60_000, uses: 1 }, COMMAND_MS);
}

function reports(host: TestHost, code: string, advice: string): Promise<void> {
  return passes(`${host.name} reports ${code}`, async () =>
    expect(await host.problems()).toContainEqual(
      expect.objectContaining({ code, fix: expect.stringContaining(advice) }),
    ),
  );
}

describe.concurrent('a voter whose promotion another has missed', () => {
  test.for([
    { when: 'at once, to a host that has also missed its join', isLate: false },
    { when: 'only as the leader', isLate: true },
  ])('is elected if it proves the CA key $when', async ({ isLate }) => {
    await using cluster = await TestCluster.create();
    const { absent, promoted } = await missPromotion(cluster, { missesJoin: !isLate });
    const replica = replicaOf(promoted);
    const authority = replica.credentials.authority(replica.state);
    if (isLate)
      vi.spyOn(replica.credentials, 'authority').mockImplementation(() =>
        replica.raft.role === 'leader' ? authority : null,
      );
    await absent.start();
    await write(absent);
    expect(replicaOf(absent).raft.configuration.voters).toContain(replica.id);
  });

  test('is not followed without the CA key, until the voter that `status` names has started', async () => {
    await using cluster = await TestCluster.create();
    const { first, absent, promoted } = await missPromotion(cluster);
    await promoted.stop();
    rmSync(join(promoted.dataDir, 'ca.key'));
    await Promise.all([promoted.start(), absent.start()]);
    const { last } = replicaOf(absent).raft;

    await reports(absent, 'learner-claim', 'If promoted became a voter while this host was offline');
    await reports(promoted, 'ca-key-missing', 'Start the agent on first');
    expect(replicaOf(absent).raft.last).toEqual(last);

    await first.start();
    await write(absent);
    await until('the new voter has the key', () => hasCaKey(promoted));
    await passes('the reports have ended', async () => {
      const problems = [...(await absent.problems()), ...(await promoted.problems())];
      expect(problems.filter(({ code }) => ['learner-claim', 'ca-key-missing'].includes(code))).toEqual([]);
    });
  });
});
