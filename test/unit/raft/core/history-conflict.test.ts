/** A follower whose leader has another history, as after a rollback of the leader's disk. */
import { expect, test } from 'vitest';
import { HistoryConflictError, toLogIndex } from '../../../../raft/core/types.ts';
import { at, command, Solo } from './solo.ts';

const append = { kind: 'append-request', commit: toLogIndex(2) } as const;

test.each([
  [
    'replaces a committed entry',
    { from: 2, term: 3, prev: at(1, 1), entries: [command(3, 2), command(3, 3)] },
  ],
  [
    'continues after another entry than the committed one',
    { from: 2, term: 3, prev: at(3, 2), entries: [command(3, 3)] },
  ],
  ['is the second of its term', { from: 3, term: 2, prev: at(2, 2), entries: [] }],
])('a follower stops and names a leader that %s', (_, message) => {
  const solo = new Solo();
  solo.receive({ ...append, from: 2, term: 2, prev: at(1, 1), entries: [command(2, 2)] });
  const receive = (): void => solo.receive({ ...append, ...message });
  expect(receive).toThrow(HistoryConflictError);
  expect(receive).toThrow(expect.objectContaining({ leader: message.from }));
});
