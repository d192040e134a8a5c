/** A leader keeps the lead only while it is useful: its entries are committed, and its own disk answers. */
import { describe, expect, it } from 'vitest';
import type { Message } from '../../../../raft/core/messages.ts';
import { STALL_ELECTION_TIMEOUTS } from '../../../../raft/limits.ts';
import { configuration, diskOf, Network } from './network.ts';
import { Solo } from './solo.ts';

const STALL_MS = STALL_ELECTION_TIMEOUTS * 2_000;
/** What a datagram cannot carry. */
const isLarge = (message: Message): boolean =>
  message.kind === 'append-request' &&
  message.entries.some((e) => e.kind === 'command' && e.payload.length > 100);

function led(size: number): { network: Network; leader: number } {
  const network = Network.voters(size);
  return { network, leader: network.elect() };
}

describe('a leader whose large messages are dropped', () => {
  it('steps down, so that the other voters can commit', () => {
    const { network, leader } = led(3);
    network.delays = (message) =>
      isLarge(message) && (message.from === leader || message.to === leader) ? [] : [1];
    network.propose(leader, 'x'.repeat(200));
    network.propose(leader, 'small');
    const gone = network.runUntil(
      () => network.leader() !== null && network.leader() !== leader,
      2 * STALL_MS,
    );
    expect(gone).toBe(true);
    const next = network.leader() ?? 0;
    const { commit } = network.core(next).status;
    network.propose(next, 'y'.repeat(200));
    expect(network.runUntil(() => network.core(next).status.commit > commit + 1, 1_000)).toBe(true);
  });

  it('stays leader while no entries are pending', () => {
    const { network, leader } = led(3);
    network.run(1_000);
    network.delays = (message) => (isLarge(message) ? [] : [1]);
    network.run(3 * STALL_MS);
    expect([network.leader(), network.core(leader).status.term]).toEqual([leader, 2]);
  });

  it('stays leader while another voter makes progress', () => {
    const { network, leader } = led(3);
    // One voter is down. The other one gets an entry every few seconds, from a log that it lacks.
    network.crash(leader === 3 ? 2 : 3);
    network.delays = (message) =>
      message.kind === 'append-request' && message.entries.length > 0 ? [3_000] : [1];
    for (let i = 0; i < 40; i++) network.propose(leader, 'x'.repeat(1_100));
    network.run(2 * STALL_MS);
    expect(network.core(leader).status.role).toBe('leader');
  });
});

describe('a leader with a stalled disk', () => {
  it('steps down even though the other voters commit', () => {
    const solo = Solo.leader();
    solo.holdsDisk = true;
    solo.propose('a');
    for (let waited = 0; waited < STALL_MS; waited += 250) {
      expect(solo.core.status.role).toBe('leader');
      const { term, last } = solo.core.status;
      solo.receive({ kind: 'append-accepted', from: 2, term, match: last.index });
      solo.receive({ kind: 'append-accepted', from: 3, term, match: last.index });
      const sequence = solo.of('heartbeat-request').at(-1)?.sequence ?? 0;
      for (const from of [2, 3])
        solo.receive({ kind: 'heartbeat-response', from, term, sequence, lastIndex: last.index });
      solo.advance(250);
    }
    expect(solo.core.status.role).toBe('follower');
  });

  it('keeps no more entries in memory than the limit for uncommitted entries', () => {
    const solo = Solo.leader(undefined, { maxCommandBytes: 1_000, maxUncommittedBytes: 5_000 });
    solo.holdsDisk = true;
    const kinds = new Set<string>();
    for (let i = 0; i < 100; i++) {
      kinds.add(solo.propose('x'.repeat(900)).kind);
      const { term, last } = solo.core.status;
      for (const from of [2, 3]) solo.receive({ kind: 'append-accepted', from, term, match: last.index });
    }
    expect(kinds).toEqual(new Set(['appended', 'busy']));
    expect(solo.core.status.last.index).toBeLessThan(12);
    solo.holdsDisk = false;
    solo.release();
    expect(solo.propose('again').kind).toBe('appended');
  });

  it('stays leader if it is the only voter', () => {
    const solo = new Solo(diskOf([1], configuration([1])));
    solo.advance(0);
    solo.holdsDisk = true;
    solo.propose('a');
    solo.advance(3 * STALL_MS);
    expect(solo.core.status.role).toBe('leader');
  });
});
