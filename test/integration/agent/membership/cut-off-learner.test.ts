/** A learner keeps running while its only voter goes back to a VM snapshot, writes on alone, and returns. */
import { expect, test, vi } from 'vitest';
import { Trust } from '../../../../src/cluster/trust/trust.ts';
import { until } from '../../../support/eventually.ts';
import { Site } from './small-clusters/site.ts';

/** More writes than the learner has seen of the voter's disk, so that the voter passes the check for a rollback. */
const WRITES = 40;

test("a leader's history is checked again in a new session, so an enforced policy stays", async () => {
  await using site = await Site.create();
  const [voter, learner] = [site.add('a'), site.add('b')];
  await site.form();
  const replica = learner.replica ?? expect.unreachable();
  const policy = (): string | undefined => replica.state?.networks[0]?.policy;

  await voter.host.text('network create shop --policy audit');
  const image = await voter.takeImage();
  await voter.host.text('network update shop --policy enforce --yes');
  await until('the learner has the change', () => policy() === 'enforce');

  // The partition: no session opens, and the voter does not hear that the learner has seen a later disk.
  const refusals = vi.spyOn(Trust.prototype, 'countsOrReport').mockReturnValue(false);
  const release = vi.spyOn(replica.sessions, 'release').mockReturnValue();
  replica.sessions.hold(() => undefined);
  await voter.boot(image);
  const restored = voter.replica ?? expect.unreachable();
  const write = () =>
    restored.propose({ kind: 'token-revoke', tokenId: 'none' }, AbortSignal.timeout(60_000));
  for (let count = 0; count < WRITES; count++) await write();
  // Raft itself would notice entries that conflict, but not a snapshot.
  await until('the log has lost its beginning', async () => {
    await Promise.all(Array.from({ length: 100 }, write));
    return restored.counters.snapshotsMade >= 4;
  });
  await voter.launch();
  refusals.mockRestore();
  release.mockRestore();
  replica.sessions.release(learner.host.agent.network.watcher.addresses);

  await until('the learner has halted or lost the policy', () => !learner.replica || policy() !== 'enforce');
  expect({ policy: policy(), halted: replica.halted }).toEqual({
    policy: 'enforce',
    halted: { kind: 'diverged' },
  });
});
