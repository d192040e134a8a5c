import { expect, it } from 'vitest';
import { type Configuration, toReplicaId } from '../../../../raft/index.ts';
import { Receipts } from '../../../../src/cluster/lists/receipts.ts';
import type { ListVersion } from '../../../../src/cluster/rpc/list-protocol.ts';

const SELF = toReplicaId(4);
const OWNER = toReplicaId(5);
const VOTERS = [1, 2, 3].map(toReplicaId);
const CONFIGURATION: Configuration = { voters: VOTERS, outgoing: [], learners: [SELF, OWNER] };

function confirmed(receipts: Receipts, version: ListVersion, sources = [OWNER]): number {
  return receipts.confirmedFor({ owner: OWNER, version, sources }, SELF, CONFIGURATION);
}

it("a request confirms nothing until its sender's own list has arrived", () => {
  const receipts = new Receipts();
  receipts.noteRequest(OWNER, { sequence: 9, own: { run: 'a', sequence: 3 } });
  expect([2, 3, 4].map((sequence) => confirmed(receipts, { run: 'a', sequence }))).toEqual([0, 9, 9]);
  expect(confirmed(receipts, { run: 'earlier', sequence: 3 })).toBe(0);
});

it('relays confirm the version that a majority of the voters has, or an aged one that any has', () => {
  const receipts = new Receipts();
  const version = { run: 'a', sequence: 1 };
  for (const voter of VOTERS) receipts.noteRelay(voter, 10 - voter);
  expect(confirmed(receipts, version, VOTERS)).toBe(8);
  expect(confirmed(receipts, version, VOTERS.slice(0, 1))).toBe(0);
  receipts.aged = 5;
  expect(confirmed(receipts, version, VOTERS.slice(0, 1))).toBe(5);
});

it('the acknowledgement of a host ends with its session', () => {
  const receipts = new Receipts();
  const version = { run: 'a', sequence: 1 };
  receipts.noteRequest(OWNER, { sequence: 9, own: version });
  receipts.keepOnly(new Set(VOTERS));
  expect(confirmed(receipts, version)).toBe(0);
});
