import { expect, test } from 'vitest';
import { toTerm } from '../../../../raft/core/types.ts';
import { append } from '../../../support/raft/members.ts';
import { connected, events, eventually, pair } from '../../../support/raft/pairs.ts';

const FULL = 'the disk is full';
/** Too long for a datagram, so that the message stays in order with requests. */
const STREAM_BYTES = 5_000;

test('a halted replica keeps its session and serves requests, but exchanges no Raft messages', async () => {
  const { both, a, b } = await pair();
  a.transport.setPeers(both.ids);
  await connected(a, b.id);
  b.transport.setPeers(both.ids);
  const exchange = async (): Promise<number[]> => {
    a.transport.send(append(a.id, b.id, STREAM_BYTES));
    b.transport.send(append(b.id, a.id, STREAM_BYTES));
    await Promise.all([a.transport.request(b.id, Buffer.of()), b.transport.request(a.id, Buffer.of())]);
    return [a.received.length, b.received.length];
  };
  a.transport.setHalted(FULL);
  expect(await exchange()).toEqual([0, 0]);
  await eventually(() => expect(b.transport.peers()).toMatchObject([{ connected: true, halted: FULL }]));
  a.transport.setHalted(undefined);
  expect(await exchange()).toEqual([1, 1]);
  await eventually(() => expect(b.transport.haltOf(a.id)).toBeUndefined());
});

test.each(['dials', 'is dialled'])('a halted replica that %s never looks like a running one', async (how) => {
  const seen: unknown[] = [];
  const { both, a, b } = await pair({}, { onSession: (peer) => void seen.push(b.transport.haltOf(peer)) });
  a.transport.setHalted(FULL);
  (how === 'dials' ? a : b).transport.setPeers(both.ids);
  await eventually(() => expect(seen).toEqual([FULL]));
});

test('a write that only the halted replica showed does not count as rolled back later', async () => {
  const changes: string[] = [];
  const { both, a, b } = await pair(
    {},
    { onSession: () => changes.push('opened'), onSessionEnd: () => changes.push('ended') },
  );
  a.transport.setHalted(FULL);
  a.transport.position = () => ({ writeSequence: 8, term: toTerm(1) });
  b.transport.setPeers(both.ids);
  await connected(b, a.id);
  a.transport.position = () => ({ writeSequence: 7, term: toTerm(1) });
  a.transport.setHalted(undefined);
  b.transport.disconnect(a.id);
  await eventually(() => expect(changes).toEqual(['opened', 'ended', 'opened']));
});

test('a halted replica does not tell a member that it does not know that it was removed', async () => {
  const disowned: number[] = [];
  const { both, a, b } = await pair({ authenticate: () => false }, { onDisowned: (by) => disowned.push(by) });
  a.transport.setHalted(FULL);
  b.transport.setPeers(both.ids);
  await eventually(() => expect(events(b)).toContain('dial-failed'));
  expect(disowned).toEqual([]);
});

test.each(['', 'x'.repeat(65), 'two\nlines'])('rejects the reason %j', async (reason) => {
  const { a } = await pair();
  expect(() => a.transport.setHalted(reason)).toThrow(RangeError);
});
