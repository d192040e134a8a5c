/** Only a learner that has caught up becomes a voter. */
import { expect, it } from 'vitest';
import type { Membership } from '../../../../raft/core/membership.ts';
import type { PeerProgress, RaftStatus } from '../../../../raft/core/raft.ts';
import { type ReplicaId, toLogIndex, toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { type ConfigurationOutcome, MembershipChange } from '../../../../raft/runtime/membership-change.ts';
import { Replicas, until } from '../../../support/raft/replicas.ts';

const [one, two, four] = [1, 2, 4].map(toReplicaId) as [ReplicaId, ReplicaId, ReplicaId];
const index = toLogIndex(10);

/** How long a new voter may be silent in these tests. */
const SILENCE_MS = 50;

/** A lone voter that leads. `answers` returns the progress of each of its learners. */
function leader(answers: () => Partial<PeerProgress>) {
  let status: RaftStatus | null = {
    id: one,
    role: 'leader',
    term: toTerm(2),
    leader: one,
    commit: index,
    applied: index,
    last: { term: toTerm(2), index },
    configuration: { voters: [one], outgoing: [], learners: [] },
    configurationIndex: toLogIndex(1),
    leaderSince: 0,
    transferTarget: null,
    progress: new Map(),
  };
  const changes: Membership[] = [];
  const since = performance.now();
  const change = async ({ voters, learners }: Membership): Promise<ConfigurationOutcome> => {
    changes.push({ voters, learners });
    const configuration = { voters, outgoing: [], learners };
    if (status !== null) status = { ...status, configuration };
    return { kind: 'applied', index, configuration };
  };
  const currentStatus = (): RaftStatus | null => {
    if (status === null) return null;
    const peer: PeerProgress = { match: toLogIndex(0), state: 'probe', lastActive: since, ...answers() };
    return { ...status, progress: new Map(status.configuration.learners.map((id) => [id, peer])) };
  };
  const stop = (): void => {
    status = null;
  };
  return { changes, stop, membership: new MembershipChange(currentStatus, change, SILENCE_MS) };
}

it('adding a replica that never responds fails, and leaves the membership unchanged', async () => {
  const { membership, changes } = leader(() => ({}));
  expect(await membership.run({ voters: [one, four], learners: [] })).toEqual({
    kind: 'invalid',
    reason: 'replica 4 is not responding, so it cannot become a voter',
  });
  expect(changes).toEqual([
    { voters: [one], learners: [four] },
    { voters: [one], learners: [] },
  ]);
});

it('a membership change waits for a slow but responsive replica, and blocks other changes', async () => {
  let match = toLogIndex(0);
  let outlastsSilence = (): void => undefined;
  const patience = new Promise<void>((resolve) => {
    outlastsSilence = resolve;
  });
  const startedMs = performance.now();
  const { membership, changes } = leader(() => {
    const lastActive = performance.now();
    if (lastActive > startedMs + 2 * SILENCE_MS) outlastsSilence();
    return { match, state: match > 0 ? 'replicate' : 'snapshot', lastActive };
  });
  const target = { voters: [one, two], learners: [] };
  const outcome = membership.run(target);
  await patience;
  expect(changes).toEqual([{ voters: [one], learners: [two] }]);
  expect(await membership.run(target)).toEqual({ kind: 'in-progress' });
  match = index;
  expect(await outcome).toMatchObject({ kind: 'applied' });
  expect(changes.at(-1)).toEqual(target);
});

it('a pending membership change ends when the replica stops', async () => {
  const { membership, stop } = leader(() => ({ lastActive: performance.now() }));
  const outcome = membership.run({ voters: [one, two], learners: [] });
  stop();
  expect(await outcome).toEqual({ kind: 'lost' });
});

it('adding a wrong replica id does not cost a healthy cluster its quorum', async () => {
  await using replicas = await Replicas.of(1);
  const { node } = await replicas.leader();
  const change = node.changeConfiguration({ voters: [one, four], learners: [] });
  await until(() => node.status().configuration.learners.includes(four));
  await replicas.commit('second');
  expect(node.status().configuration.voters).toEqual([one]);
  await node.close();
  expect((await change).kind).toBe('lost');
});
