/** What voters do with a learner's claims about them: whom they obey, and what `status` shows otherwise. */
import { cpSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { toLogIndex, toTerm } from '../../../../../raft/core/types.ts';
import { becomes, passes, until } from '../../../../support/eventually.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { reportOf, Site } from './site.ts';

function showsClaim(voter: TestHost, claim: string): Promise<void> {
  return passes(`${voter.name} shows the claim that ${claim}`, async () => {
    const { health, problems } = reportOf(voter);
    const text = expect.stringContaining(`Learner faulty claims that ${claim}`);
    expect(problems).toContainEqual(
      expect.objectContaining({ code: 'learner-claim', peers: ['faulty'], text }),
    );
    expect(health).toBe('degraded');
    expect(problems.map(({ code }) => code)).not.toEqual(
      expect.arrayContaining([expect.stringMatching(BELIEFS)]),
    );
  });
}
const BELIEFS = /^(removed|newer-epoch|history-diverged)$/;

/** Starts a copy of the only voter's disk at another address, while the original is off. */
async function moveVoter({ voters: [voter], cluster, uninvolved }: Site): Promise<TestHost> {
  await uninvolved.stop();
  await voter.stop();
  cluster.network.machines.delete(voter.system);
  const moved = cluster.addHost(voter.name);
  cpSync(voter.dataDir, moved.dataDir, { recursive: true });
  return moved;
}

describe.concurrent('a bound learner', () => {
  test.for([1, 3] as const)(
    'stops none of %i voters, which report its claims and remove it',
    async (voters) => {
      await using site = await Site.create({ voters });
      const { faulty } = site;
      await faulty.take('claims-removal');
      for (const voter of site.voters) await showsClaim(voter, 'this host is not a member');

      faulty.respond = ({ method }) => (method === 'probe' ? faulty.probeResponse({ epoch: 2 }) : undefined);
      await faulty.take('claims-rollback');
      for (const voter of site.voters) {
        await showsClaim(voter, 'the data directory of this host was rolled back');
        await showsClaim(voter, 'the cluster was recovered without this host');
      }

      await faulty.take('accepts');
      const leader = await site.leader();
      const { id } = replicaOf(leader);
      await until('the learner is connected', () => faulty.isConnectedTo(id));
      const farTerm = { from: faulty.id, to: id, term: toTerm(Number.MAX_SAFE_INTEGER) };
      await passes('the far term is reported', async () => {
        faulty.send({ kind: 'heartbeat-response', ...farTerm, sequence: 0, lastIndex: toLogIndex(0) });
        expect(JSON.stringify(reportOf(leader).problems)).toContain('a much later Raft term');
      });
      await faulty.ask(id, {
        method: 'history',
        divergence: { name: 'faulty', ofSender: '', ofReceiver: '' },
      });
      await showsClaim(leader, 'the cluster has committed other changes');
      // The session has ended two claims, but cannot bring back what a rollback has lost.
      await showsClaim(leader, 'the data directory of this host was rolled back');
      expect(JSON.stringify(reportOf(leader).problems)).not.toMatch(/not a member|was recovered/);

      await site.removeFaulty();
      for (const voter of site.voters)
        await passes('the claims have ended', async () =>
          expect(reportOf(voter).problems.map(({ code }) => code)).not.toContain('learner-claim'),
        );
      expect(site.exits).toEqual([]);
    },
  );

  test('does not make an only voter that has moved a copy', async () => {
    await using site = await Site.create({ voters: 1 });
    site.faulty.respond = () => ({ kind: 'presence', found: 'agent' });
    await site.faulty.take('accepts');
    const moved = await moveVoter(site);
    await moved.start();
    await showsClaim(moved, 'this host is a copy');
  });
});

describe.concurrent('a learner that may become a voter', () => {
  test('stops an only voter by its claim of a rollback', async () => {
    await using site = await Site.create({ voters: 1, role: 'voter' });
    await site.faulty.take('claims-rollback');
    await becomes('the exits', () => site.exits, [{ refusal: { code: 'rolled-back' } }]);
  });

  test('makes an only voter that has moved a copy', async () => {
    await using site = await Site.create({ voters: 1, role: 'voter' });
    site.faulty.respond = () => ({ kind: 'presence', found: 'agent' });
    await site.faulty.take('accepts');
    const moved = await moveVoter(site);
    await expect(moved.start()).rejects.toMatchObject({ refusal: { code: 'rolled-back' } });
  });

  test('stops none of three voters', async () => {
    await using site = await Site.create({ voters: 3, role: 'voter' });
    await site.faulty.take('claims-rollback');
    for (const voter of site.voters)
      await showsClaim(voter, 'the data directory of this host was rolled back');
    expect(site.exits).toEqual([]);
  });
});
