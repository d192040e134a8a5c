/**
 * The rules of RaftCore that the paper does not state: check-quorum, writes that are still in progress, back-pressure,
 * and how soon followers learn of a commit. The rules of the paper are in test/unit/raft/paper, and exchanges among several
 * replicas in test/unit/raft/golden.
 */
import { describe, expect, test } from 'vitest';
import { EMPTY_STATE } from '../../../../raft/core/bootstrap.ts';
import type { AppendRequest } from '../../../../raft/core/messages.ts';
import { type Entry, toLogIndex, toTerm } from '../../../../raft/core/types.ts';
import { configuration, diskOf, id, Network } from './network.ts';
import { at, command, Solo, THREE } from './solo.ts';

const i = toLogIndex;

/** An append request to replica 1 with entries that follow its first entry. */
function append(from: number, term: number, ...entries: readonly Entry[]): AppendRequest {
  return {
    kind: 'append-request',
    from: id(from),
    to: id(1),
    term: toTerm(term),
    prev: at(1, 1),
    entries,
    commit: i(0),
  };
}

describe('check-quorum', () => {
  test('does not count a stale response as recent contact', () => {
    const leader = Solo.leader();
    const answer = (sequence: number): void => {
      for (const from of [2, 3]) {
        leader.receive({ kind: 'heartbeat-response', from, term: 2, sequence, lastIndex: i(2) });
      }
    };
    leader.advance(250);
    const [old] = leader.of('heartbeat-request').slice(-1);
    answer(old?.sequence ?? 0);
    const steps = 8;
    for (let n = 0; n < steps; n++) {
      expect(leader.core.status.role).toBe('leader');
      leader.advance(250);
      answer(old?.sequence ?? 0);
    }
    expect(leader.core.status).toMatchObject({ role: 'follower', term: 2, leader: null });
    answer(99);
    expect(leader.core.status.role).toBe('follower');
  });

  test('makes a paused leader step down as soon as it resumes', () => {
    const leader = Solo.leader();
    leader.advance(60_000);
    expect(leader.core.status.role).toBe('follower');
  });

  test('sets no timer on a single-node leader', () => {
    const network = Network.bootstrap(1);
    network.elect();
    expect(network.now).toBeLessThan(10);
    expect(network.core(1).deadline()).toBe(Number.POSITIVE_INFINITY);
  });
});

test('a replica with an empty log and no configuration never campaigns, but grants votes', () => {
  const joiner = new Solo({ ...EMPTY_STATE, entries: [] });
  expect(joiner.core.deadline()).toBe(Number.POSITIVE_INFINITY);
  joiner.receive({ kind: 'vote-request', from: 7, term: 3, last: at(2, 9), transfer: false });
  expect(joiner.of('vote-response')).toMatchObject([{ to: 7, granted: true, term: 3 }]);
});

describe('durability', () => {
  test('a response to a vote request from before a crash cannot elect a replica that lost entries', () => {
    const solo = new Solo(diskOf([1], THREE));
    solo.holdsDisk = true;
    solo.receive(append(2, 1, command(1, 2)));
    solo.campaign();
    // No request for votes leaves before the entry is durable.
    expect(solo.of('vote-request')).toEqual([]);
  });

  test('the commit hint never points beyond the entries submitted to the disk', () => {
    const solo = new Solo(diskOf([1], THREE));
    solo.core.step({ ...append(2, 1, command(1, 2)), commit: i(2) }, 0);
    expect(solo.core.status.commit).toBe(2);
    expect(solo.core.hardState).toEqual({ term: 1, vote: null, commit: 1 });
    solo.drain();
    expect(solo.core.hardState.commit).toBe(2);
  });

  test("a candidate's own vote does not count when an unrelated write completes", () => {
    const solo = new Solo(diskOf([1], THREE));
    solo.holdsDisk = true;
    solo.receive(append(2, 1, command(1, 2)));
    solo.campaign();
    const [entry, vote] = solo.held.splice(0);
    expect([entry?.hardState.vote, vote?.hardState.vote]).toEqual([null, 1]);
    solo.core.persisted(1, solo.now);
    solo.receive({ kind: 'vote-response', from: 2, term: 2, granted: true });
    expect(solo.core.status.role).toBe('candidate');
    solo.core.persisted(2, solo.now);
    expect(solo.core.status.role).toBe('leader');
  });

  test('an acknowledgement is not sent if its entries were replaced before they were written', () => {
    const solo = new Solo(diskOf([1], THREE));
    // Both requests arrive before the effects are taken.
    for (const n of [2, 3]) solo.core.step(append(n, n, command(n, 2)), 0);
    solo.drain();
    expect(solo.of('append-accepted')).toMatchObject([{ to: 3, term: 3, match: 2 }]);
    expect(solo.persisted).toMatchObject([{ truncateFrom: null, entries: [{ term: 3 }] }]);
  });

  test('a leader does not count entries as durable that were overwritten during their write', () => {
    const solo = new Solo(diskOf([1], THREE));
    solo.holdsDisk = true;
    solo.receive(append(2, 2, command(2, 2), command(2, 3), command(2, 4)));
    solo.receive(append(3, 3, command(3, 2)));
    const [first, second] = solo.held.splice(0);
    expect([first?.entries.length, second?.truncateFrom]).toEqual([3, 2]);
    solo.core.persisted(1, 0);
    solo.core.persisted(2, 0);
    solo.holdsDisk = false;
    solo.campaign();
    solo.holdsDisk = true;
    solo.receive({ kind: 'vote-response', from: 2, term: 4, granted: true });
    expect(solo.core.status).toMatchObject({ role: 'leader', last: at(4, 3) });
    solo.receive({ kind: 'append-accepted', from: 2, term: 4, match: i(3) });
    // Entry 3 of the first batch was durable once. Entry 3 of this term is not durable yet.
    expect(solo.core.status.commit).toBe(0);
    solo.release();
    expect(solo.core.status.commit).toBe(3);
  });
});

describe('back-pressure', () => {
  test('a proposal beyond the size or count limit is rejected and not appended', () => {
    const leader = Solo.leader(diskOf([1], THREE), { maxCommandBytes: 100, maxUncommittedBytes: 1_000 });
    expect(leader.propose('x'.repeat(101))).toEqual({ kind: 'too-large' });
    let appended = 0;
    while (leader.propose('x'.repeat(100)).kind === 'appended') appended += 1;
    expect(leader.propose('x'.repeat(100))).toEqual({ kind: 'busy' });
    expect(appended).toBeGreaterThan(5);
    expect(leader.core.status.last.index).toBe(2 + appended);
    leader.receive({ kind: 'append-accepted', from: 2, term: 2, match: i(2 + appended) });
    expect(leader.propose('x'.repeat(100)).kind).toBe('appended');
  });

  test('proposals made together are sent in one message', () => {
    const leader = Solo.leader();
    leader.receive({ kind: 'append-accepted', from: 2, term: 2, match: i(2) });
    leader.forget();
    for (let n = 0; n < 50; n++) leader.core.propose(new Uint8Array(10), leader.now);
    leader.drain();
    const appends = leader.of('append-request').filter((m) => m.to === 2);
    expect(appends.map((m) => m.entries.length)).toEqual([50]);
    expect(leader.persisted).toHaveLength(1);
  });

  test('an entry larger than the message size limits is still sent', () => {
    const network = Network.voters(3, { maxAppendBytes: 100, maxProbeBytes: 100, maxInflightBytes: 100 });
    const leader = network.elect();
    network.propose(leader, 'x'.repeat(5_000));
    network.propose(leader, 'y');
    expect(
      network.runUntil(() => [1, 2, 3].every((n) => network.node(n).applied.some((e) => e.includes(':y')))),
    ).toBe(true);
  });
});

describe('cluster resizing', () => {
  test('grows from one host to three voters and a learner, and shrinks back to one', () => {
    const network = Network.bootstrap(4);
    network.elect(1);
    expect(network.change(1, [1], [2, 3, 4]).kind).toBe('appended');
    network.run(2_000);
    expect([2, 3, 4].map((n) => network.status(n).role)).toEqual(['learner', 'learner', 'learner']);
    expect(network.change(1, [1, 2, 3], [4]).kind).toBe('appended');
    network.run(2_000);
    for (const n of [1, 2, 3, 4]) {
      expect(network.status(n).configuration).toEqual(configuration([1, 2, 3], [4]));
      expect(network.node(n).applied).toEqual(network.node(1).applied);
    }
    expect(network.change(1, [2], []).kind).toBe('appended');
    const alone = (): boolean =>
      network.leader() === 2 && network.status(2).configuration.voters.length === 1;
    expect(network.runUntil(alone)).toBe(true);
    expect(network.runUntil(() => network.propose(2, 'x').kind === 'appended')).toBe(true);
  });

  test('a commit reaches every follower and learner at once, not with a heartbeat', () => {
    const network = Network.bootstrap(4);
    network.elect(1);
    network.change(1, [1], [2, 3, 4]);
    network.run(2_000);
    network.change(1, [1, 2, 3], [4]);
    network.run(2_010);
    const start = network.now;
    network.propose(1, 'lease');
    const everywhere = (): boolean =>
      [1, 2, 3, 4].every((n) => network.node(n).applied.at(-1)?.includes('lease') === true);
    expect(network.runUntil(everywhere)).toBe(true);
    expect(network.now - start).toBeLessThanOrEqual(2 * network.diskMs + 3);
  });
});

describe('a new commit index', () => {
  const noticeMs = 10;
  const lead = (): Network => {
    const network = Network.voters(3, { commitNoticeMs: noticeMs });
    network.elect(1);
    network.run(noticeMs);
    network.propose(1, 'first');
    network.runUntil(() => network.status(1).applied === network.status(1).last.index);
    network.sent = [];
    return network;
  };
  const appendsTo2 = (network: Network): number =>
    network.sent.filter(({ kind, to }) => kind === 'append-request' && to === 2).length;

  test('is carried by the next entry', () => {
    const network = lead();
    network.propose(1, 'second');
    expect(network.runUntil(() => network.node(2).applied.at(-1)?.includes('first') === true)).toBe(true);
    expect(appendsTo2(network)).toBe(1);
  });

  test('is sent alone when no entry follows', () => {
    const network = lead();
    const start = network.now;
    expect(network.runUntil(() => network.node(2).applied.at(-1)?.includes('first') === true)).toBe(true);
    expect(network.now - start).toBeLessThanOrEqual(noticeMs + 1);
    expect(appendsTo2(network)).toBe(1);
  });
});

describe('a peer to which a connection opens', () => {
  test('is contacted immediately by a leader, but not by other replicas', () => {
    const network = Network.bootstrap(2);
    network.elect();
    network.isolate(2);
    network.change(1, [1], [2]);
    network.run(10_300);
    network.heal();
    const start = network.now;
    network.core(2).reachable(network.node(1).id, network.now);
    network.core(1).reachable(network.node(2).id, network.now);
    network.drain(1);
    network.drain(2);
    expect(network.runUntil(() => network.node(2).applied.length === 3)).toBe(true);
    expect(network.now - start).toBeLessThan(15);
  });

  test('is sent nothing if it is not a member', () => {
    const leader = Solo.leader();
    leader.forget();
    leader.core.reachable(id(9), leader.now);
    leader.drain();
    expect(leader.sent).toEqual([]);
  });
});

test('a clock that goes backwards violates an invariant', () => {
  const solo = new Solo();
  solo.advance(10);
  expect(() => solo.core.tick(9)).toThrow('time went back');
});

test('a replica drops messages from itself or addressed to another replica', () => {
  const solo = new Solo();
  const heartbeat = { kind: 'heartbeat-request', term: toTerm(9), commit: i(0), sequence: 1 } as const;
  solo.core.step({ ...heartbeat, from: id(2), to: id(3) }, 0);
  solo.core.step({ ...heartbeat, from: id(1), to: id(1) }, 0);
  expect(solo.core.status.term).toBe(1);
});

test('a learner whose last responses were lost is promoted without deposing the leader', () => {
  const network = Network.bootstrap(2);
  network.run(100);
  network.change(1, [1], [2]);
  network.run(3_000);
  network.delays = (message) => (message.kind === 'heartbeat-response' && message.from === 2 ? [] : [1]);
  network.run(2_000);
  network.delays = () => [1];
  const { term } = network.status(1);
  network.change(1, [1, 2], []);
  network.run(5_000);
  expect(network.status(1)).toMatchObject({
    role: 'leader',
    term,
    configuration: { voters: [1, 2], outgoing: [] },
  });
});
