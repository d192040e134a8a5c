/** Raft paper, section 6: cluster membership changes. Each test quotes the sentence that it checks. */
import { describe, expect, test } from 'vitest';
import { toLogIndex, toTerm } from '../../../../raft/core/types.ts';
import { configuration, diskOf, Network } from '../core/network.ts';
import { at, Solo } from '../core/solo.ts';

const i = toLogIndex;
const accepted = (from: number, match: number) =>
  ({ kind: 'append-accepted', from, term: 2, match: i(match) }) as const;

/** Leader 1 of [1, 2, 3], after it has committed its no-op. */
function settled(): Solo {
  const leader = Solo.leader();
  leader.receive(accepted(2, 2));
  leader.receive(accepted(3, 2));
  leader.forget();
  return leader;
}
const change = (solo: Solo, voters: number[], learners: number[] = []) => {
  const { voters: v, learners: l } = configuration(voters, learners);
  const result = solo.core.changeConfiguration({ voters: [...v], learners: [...l] }, solo.now);
  solo.drain();
  return result;
};

// "Once a given server adds the new configuration entry to its log, it uses that configuration for all future decisions (a
// server always uses the latest configuration in its log, regardless of whether the entry is committed)."
test('a configuration takes effect when appended: the leader replicates to new servers immediately', () => {
  const leader = settled();
  expect(change(leader, [1, 2, 4])).toEqual({ kind: 'appended', id: at(2, 3) });
  expect(leader.core.status.configuration).toEqual(configuration([1, 2, 4], [], [1, 2, 3]));
  expect(leader.of('append-request').map((m) => m.to)).toContain(4);
});

// "Log entries are replicated to all servers in both configurations."
// "Agreement (for elections and entry commitment) requires separate majorities from both the old and new configurations."
test('in the joint phase, commit needs both majorities', () => {
  const leader = settled();
  change(leader, [1, 4, 5]);
  expect(new Set(leader.of('append-request').map((m) => m.to))).toEqual(new Set([2, 3, 4, 5]));
  leader.receive(accepted(4, 3));
  leader.receive(accepted(5, 3));
  expect(leader.core.status.commit).toBe(2);
  leader.receive(accepted(3, 3));
  expect(leader.core.status.commit).toBe(3);
});

test('in the joint phase, an election needs both majorities', () => {
  const joint = configuration([1, 4, 5], [], [1, 2, 3]);
  const solo = new Solo(diskOf([1], joint));
  solo.timeOut();
  const yes = (from: number) =>
    ({ kind: 'pre-vote-response', from, term: 1, nextTerm: toTerm(2), granted: true }) as const;
  solo.receive(yes(4));
  solo.receive(yes(5));
  expect(solo.core.status.term).toBe(1);
  solo.receive(yes(2));
  expect(solo.core.status.term).toBe(2);
});

// "Once C_old,new has been committed ... it is now safe for the leader to create a log entry describing C_new."
test('the leader leaves the joint configuration automatically, and only once it is committed', () => {
  const leader = settled();
  change(leader, [1, 2, 4]);
  leader.receive(accepted(4, 3));
  expect(leader.core.status.last).toEqual(at(2, 3));
  leader.receive(accepted(2, 3));
  expect(leader.core.status).toMatchObject({
    commit: 3,
    last: at(2, 4),
    configuration: configuration([1, 2, 4]),
  });
});

// "When the new configuration has been committed under the rules of C_new, the old configuration is irrelevant and servers
// not in the new configuration can be shut down."
test('removed servers are not needed for a quorum after the membership change', () => {
  const network = Network.voters(5);
  const leader = network.elect(1);
  network.change(leader, [1, 2]);
  const done = (): boolean => network.status(1).configuration.outgoing.length === 0;
  expect(network.runUntil(() => done() && network.status(1).commit === network.status(1).last.index)).toBe(
    true,
  );
  for (const n of [3, 4, 5]) network.crash(n);
  network.run(10_000);
  network.propose(1, 'x');
  expect(network.runUntil(() => network.node(2).applied.some((e) => e.includes(':x@')))).toBe(true);
  expect(network.leader()).toBe(leader);
});

// "The leader steps down (returns to follower state) once it has committed the C_new log entry. This means that there will
// be a period of time (while it is committing C_new) when the leader is managing a cluster that does not include itself;
// it replicates log entries but does not count itself in majorities."
test('a removed leader does not count toward the quorum, and steps down once its removal is committed', () => {
  const leader = settled();
  change(leader, [2, 3, 4]);
  leader.receive(accepted(2, 3));
  leader.receive(accepted(3, 3));
  expect(leader.core.status).toMatchObject({
    commit: 3,
    last: at(2, 4),
    configuration: configuration([2, 3, 4]),
  });
  leader.receive(accepted(2, 4));
  expect(leader.core.status).toMatchObject({ role: 'leader', commit: 3 });
  leader.receive(accepted(3, 4));
  expect(leader.core.status).toMatchObject({ role: 'learner', commit: 4, leader: null });
  leader.forget();
  leader.advance(60_000);
  expect(leader.sent).toEqual([]);
  expect(leader.core.deadline()).toBe(Number.POSITIVE_INFINITY);
});

// "... new servers join the cluster as non-voting members (the leader replicates log entries to them, but they are not
// considered for majorities)."
describe('a learner', () => {
  test('receives all entries but does not count toward the quorum', () => {
    const leader = settled();
    change(leader, [1, 2, 3], [4]);
    leader.receive(accepted(4, 3));
    expect(leader.core.status.commit).toBe(2);
    leader.receive(accepted(2, 3));
    expect(leader.core.status).toMatchObject({ commit: 3, configuration: configuration([1, 2, 3], [4]) });
  });

  test('never campaigns', () => {
    const solo = new Solo(diskOf([1], configuration([2, 3], [1])));
    expect(solo.core.status.role).toBe('learner');
    expect(solo.core.deadline()).toBe(Number.POSITIVE_INFINITY);
    solo.advance(100_000);
    expect(solo.sent).toEqual([]);
  });

  test('is contacted when it joins, then gets heartbeats less often than a voter', () => {
    const leader = settled();
    change(leader, [1, 2, 3], [4]);
    leader.forget();
    for (let n = 0; n < 8; n++) {
      leader.advance(250);
      const { sequence } = leader.of('heartbeat-request').at(-1) ?? { sequence: 0 };
      leader.receive({ kind: 'heartbeat-response', from: 2, term: 2, sequence, lastIndex: i(3) });
    }
    const beats = (to: number): number => leader.of('heartbeat-request').filter((m) => m.to === to).length;
    expect([beats(2), beats(3), beats(4)]).toEqual([8, 8, 3]);
  });
});

// "If a server receives a RequestVote RPC within the minimum election timeout of hearing from a current leader, it does
// not update its term or grant its vote."
describe('a vote request within the minimum election timeout of the last leader contact', () => {
  test('is denied by a follower, which keeps its term', () => {
    const solo = new Solo();
    solo.receive({ kind: 'heartbeat-request', from: 2, term: 1, commit: i(0), sequence: 1 });
    solo.forget();
    solo.now = 999;
    solo.receive({ kind: 'vote-request', from: 3, term: 9, last: at(8, 99), transfer: false });
    expect(solo.core.status).toMatchObject({ term: 1, leader: 2 });
    expect(solo.sent).toEqual([]);
    solo.receive({ kind: 'pre-vote-request', from: 3, term: 8, nextTerm: toTerm(9), last: at(8, 99) });
    expect(solo.of('pre-vote-response')).toMatchObject([{ granted: false, term: 1 }]);
    solo.now = 1_000;
    solo.receive({ kind: 'vote-request', from: 3, term: 9, last: at(8, 99), transfer: false });
    expect(solo.of('vote-response')).toMatchObject([{ granted: true, term: 9 }]);
  });

  test('does not depose the leader', () => {
    const leader = settled();
    leader.receive({ kind: 'vote-request', from: 3, term: 9, last: at(8, 99), transfer: false });
    leader.receive({ kind: 'pre-vote-request', from: 3, term: 8, nextTerm: toTerm(9), last: at(8, 99) });
    expect(leader.core.status).toMatchObject({ role: 'leader', term: 2 });
  });
});

// "The third issue is that removed servers (those not in C_new) can disrupt the cluster."
test('a late response from a removed server does not depose the leader, whatever its term', () => {
  const leader = settled();
  leader.receive({ kind: 'heartbeat-response', from: 4, term: 99, sequence: 1, lastIndex: i(2) });
  leader.receive({ kind: 'vote-response', from: 4, term: 99, granted: false });
  expect(leader.core.status).toMatchObject({ role: 'leader', term: 2 });
});

// Thesis 4.2.2: "a server that is not part of its own latest configuration should still start new elections, as it might
// still be needed until the C_new entry is committed."
test('a voter can be elected when only its own log holds the entry that removes it', () => {
  const joint = {
    ...at(2, 2),
    kind: 'configuration',
    configuration: configuration([2], [], [1, 2]),
  } as const;
  const final = { ...at(2, 3), kind: 'configuration', configuration: configuration([2]) } as const;
  const network = new Network();
  const base = diskOf([1], configuration([1, 2]), 2);
  const hardState = { ...base.hardState, commit: i(2) };
  network.add(1, { hardState, snapshot: null, entries: [...base.entries, joint, final] });
  network.add(2, { hardState, snapshot: null, entries: [...base.entries, joint] });
  const ended = network.runUntil(() => network.leader() === 2 && network.status(2).commit >= 4);
  expect(ended).toBe(true);
  expect(network.status(2).configuration).toEqual(configuration([2]));
});
