/** Whom a leader promotes and replaces when some hosts accept no connections, or have another state. */
import { expect, test, vi } from 'vitest';
import { type ReplicaId, toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import type { LearnerVerdict } from '../../../../src/cluster/trust/learner-history.ts';
import type { Attempt } from '../../../../src/cluster/voting/connectivity.ts';
import { VoterChanges } from '../../../../src/cluster/voting/voter-changes.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { member } from '../../../support/samples/cluster-state.ts';
import { useFakeTime } from '../fixtures.ts';

useFakeTime();

/** Host 1 leads, and all `hosts` have caught up. `closed` lists `3` for a host that accepts nobody, or `2>3` for one direction. */
function leader(
  hosts: number,
  voters: readonly number[],
  closed: string[],
  wantsVoter: boolean | null = null,
) {
  const members = Array.from({ length: hosts }, (_, at) => member(at + 1, { wantsVoter }));
  const ids = members.map(({ replicaId }) => replicaId);
  const silent = new Set<number>();
  const attempts: Attempt[] = [];
  const attempt = async (probers: readonly ReplicaId[], targets: readonly ReplicaId[]) => {
    const succeeds = (from: number, to: number) =>
      !closed.includes(`${to}`) && !closed.includes(`${from}>${to}`);
    const made = probers.flatMap((from) =>
      targets.filter((to) => to !== from).map((to) => ({ from, to, succeeded: succeeds(from, to) })),
    );
    attempts.push(...made);
    return made;
  };
  const verdicts = new Map<number, LearnerVerdict>();
  const claimants = new Set<number>();
  const compared: number[] = [];
  const trust = {
    reportsDivergence: (learner: ReplicaId) => claimants.has(learner),
    compareWith: async (learner: ReplicaId) => {
      compared.push(learner);
      return verdicts.get(learner) ?? 'same';
    },
  };
  const changes = new VoterChanges({ state: null, nameOf: String, trust }, attempt, recordingLog().log);
  const step = (): void => {
    const configuration = { voters, outgoing: [], learners: ids.filter((id) => !voters.includes(id)) };
    const progress = new Map(
      ids.map((id) => [
        id,
        { state: 'replicate', match: 1, lastActive: performance.now() - (silent.has(id) ? 5_000 : 0) },
      ]),
    );
    const raft = { id: toReplicaId(1), term: 1, commit: 1, leaderSince: 0, configuration, progress };
    voters = changes.next(Object(raft), members, [])?.voters ?? voters;
  };
  changes.onEvidence = step;
  /** The voters after the leader has done its duties for this long. */
  const after = async (seconds: number): Promise<readonly number[]> => {
    for (let second = 0; second <= seconds; second++) {
      step();
      await vi.advanceTimersByTimeAsync(second < seconds ? 1_000 : 0);
    }
    return voters;
  };
  const blocked = () => Object.fromEntries(changes.blocked(toTerm(1)));
  return { after, members, silent, attempts, verdicts, claimants, compared, blocked };
}

test('reachable hosts are promoted as soon as the check ends, and an idle cluster is rarely checked', async () => {
  const { after, attempts } = leader(3, [1], [], true);
  expect(await after(0)).toEqual([1, 2, 3]);
  await after(1);
  attempts.length = 0;
  await after(590);
  expect(attempts).toEqual([]);
});

test('demotions wait while the remaining voters would have no quorum', async () => {
  const { after, members, silent } = leader(5, [1, 2, 3, 4, 5], []);
  members.splice(3, 2, member(4, { wantsVoter: false }), member(5, { wantsVoter: false }));
  silent.add(2).add(3);
  expect(await after(5)).toEqual([1, 2, 3, 4, 5]);
  silent.delete(2);
  expect(await after(0)).toEqual([1, 2, 3]);
});

test('hosts that accept no connections are passed over for later ones', async () => {
  const { after, blocked } = leader(5, [1], ['2', '3']);
  expect(await after(15)).toEqual([1, 4, 5]);
  expect(blocked()).toEqual({ 2: [1], 3: [1] });
});

test('two hosts that cannot connect to each other are not promoted together', async () => {
  const pair = leader(3, [1], ['2>3', '3>2']);
  expect(await pair.after(60)).toEqual([1]);
  expect(pair.blocked()).toEqual({ 3: [2] });
  expect(await leader(4, [1], ['2>3', '3>2']).after(15)).toEqual([1, 2, 4]);
});

test('a vacancy is not filled by a host that one of the voters cannot connect to', async () => {
  expect(await leader(3, [1, 2], ['2>3']).after(60)).toEqual([1, 2]);
  expect(await leader(4, [1, 2], ['2>3']).after(1)).toEqual([1, 2, 4]);
});

test('a blocked host is checked ever less often, and promoted once its port is open', async () => {
  const closed = ['3'];
  const { after, attempts } = leader(3, [1], closed);
  expect(await after(3_600)).toEqual([1]);
  expect(attempts.length).toBeLessThan(20);
  closed.length = 0;
  expect(await after(601)).toEqual([1, 2, 3]);
});

test('a voter that accepts no connections is replaced after a while, and kept if nobody can replace it', async () => {
  const { after } = leader(4, [1, 2, 3], ['3']);
  expect(await after(25)).toEqual([1, 2, 3]);
  expect(await after(15)).toEqual([1, 2, 4]);
  const alone = leader(4, [1, 2, 3], ['2', '3', '4']);
  expect(await alone.after(120)).toEqual([1, 2, 3]);
  expect(Object.keys(alone.blocked())).toEqual(['2', '3', '4']);
});

test('a voter keeps its vote if its port is closed briefly, or to one host only', async () => {
  const closed = ['3', '1>2'];
  const { after } = leader(4, [1, 2, 3], closed);
  await after(20);
  closed.shift();
  expect(await after(120)).toEqual([1, 2, 3]);
});

test.for(['diverged', 'undecided'] as const)('a vacancy goes past a learner that is %s', async (verdict) => {
  const { after, verdicts } = leader(4, [1, 2], []);
  verdicts.set(3, verdict);
  expect(await after(0)).toEqual([1, 2, 4]);
});

test('a learner that claims another history is passed over, whatever a comparison would say', async () => {
  const { after, claimants } = leader(4, [1, 2], []);
  claimants.add(3);
  expect(await after(0)).toEqual([1, 2, 4]);
});

test('a learner that is too old is passed over', async () => {
  const { after, verdicts } = leader(4, [1, 2], []);
  verdicts.set(3, 'too-old');
  expect(await after(0)).toEqual([1, 2, 4]);
});

test('a vacancy waits for the only learner, which is compared ever less often until it agrees', async () => {
  const { after, verdicts, compared } = leader(3, [1, 2], []);
  verdicts.set(3, 'diverged');
  expect(await after(300)).toEqual([1, 2]);
  expect(compared.length).toBeLessThan(20);
  verdicts.clear();
  expect(await after(31)).toEqual([1, 2, 3]);
});

test('a diverged learner that cannot connect to another keeps that one from no vote', async () => {
  const { after, verdicts } = leader(4, [1], ['2>3', '2>4'], true);
  verdicts.set(2, 'diverged');
  expect(await after(5)).toEqual([1, 3, 4]);
});

test('a learner with the same state still needs open ports, and a full cluster compares nobody', async () => {
  expect(await leader(3, [1, 2], ['3']).after(60)).toEqual([1, 2]);
  const full = leader(5, [1, 2, 3], []);
  await full.after(60);
  expect(full.compared).toEqual([]);
});
