/** The commands that wait while a replica serialises its live state. */
import { expect, it, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { applied, Replicas, until } from '../../../support/raft/replicas.ts';

/** Frequent snapshots and a short log, so that a replica that misses a few commands needs the leader's snapshot. */
const SETTINGS = {
  snapshots: { entries: 5, logRatio: 0 },
  options: { trailingEntries: 1, laggingEntries: 1 },
};

function* endlessPieces(): Generator<Uint8Array> {
  for (;;) yield new Uint8Array();
}

it('a received snapshot discards the commands that waited for a local one', async () => {
  await using replicas = await Replicas.of(3, SETTINGS);
  const leader = await replicas.leader();
  const follower = replicas.get(toReplicaId((leader.id % 3) + 1));
  const commitTen = async (word: string): Promise<void> => {
    for (let count = 0; count < 10; count++) await replicas.commit(`${word} ${count}`);
  };
  vi.spyOn(follower.journal, 'snapshot').mockImplementationOnce(endlessPieces);
  await commitTen('held back');
  await until(() => follower.node.status().commit === leader.node.status().commit);
  expect(follower.journal.commands).not.toContain('held back 9');

  replicas.network.isolate(follower.id);
  await commitTen('missed');
  await until(() => leader.node.counters.snapshotsMade >= 3);
  replicas.network.heal();
  await applied(follower, leader.journal.commands.length);
  expect(follower.node.counters.snapshotsInstalled).toBeGreaterThan(0);

  // The end of the next local snapshot applies whatever still waits.
  await commitTen('later');
  const hasCaughtUp = (): boolean =>
    follower.node.counters.snapshotsMade > 0 && follower.journal.commands.includes('later 9');
  await until(() => follower.errors.length > 0 || hasCaughtUp());
  expect(follower.errors).toEqual([]);
  expect(follower.journal.commands).toEqual(leader.journal.commands);
});
