import { setImmediate as nextTurn } from 'node:timers/promises';
import { expect, it } from 'vitest';
import { type Message, type ReplicaId, toReplicaId } from '../../../../raft/index.ts';
import { AncestryCheck } from '../../../../src/cluster/replica/ancestry-check.ts';
import type { Ancestry } from '../../../../src/cluster/state/applied-commands.ts';

type Replica = ConstructorParameters<typeof AncestryCheck>[0];

const LEADER = toReplicaId(1);

/** A learner whose leader gives these responses, one for each query. */
function learner(...responses: Ancestry[]) {
  const seen = { deliveredTerms: [] as number[], queries: 0, isHalted: false };
  let onSession: (peer: ReplicaId) => void = () => undefined;
  const replica = {
    raft: { term: 1 },
    state: { index: 7, time: 1_000 },
    halted: null,
    sessions: { onChange: (listener: typeof onSession) => (onSession = listener) },
    isVoter: () => false,
    ask: async () => ({ kind: 'ancestry', ancestry: responses[seen.queries++] }),
  };
  const check = new AncestryCheck(replica as unknown as Replica, {
    deliver: ({ term }) => seen.deliveredTerms.push(term),
    halt: () => (seen.isHalted = true),
  });
  async function receiveEntries(...terms: number[]): Promise<void> {
    for (const term of terms) {
      check.receive({ kind: 'append-request', from: LEADER, term } as Message);
      await nextTurn();
    }
  }
  return { seen, receiveEntries, reconnect: () => onSession(LEADER) };
}

it('a leader that could not tell is asked again in its next term, and then stopped', async () => {
  const { seen, receiveEntries } = learner('unknown', 'foreign');
  await receiveEntries(2, 2, 3);
  expect(seen).toEqual({ deliveredTerms: [2, 2], queries: 2, isHalted: true });
});

it("a leader that has this host's history is asked once in a session", async () => {
  const { seen, receiveEntries, reconnect } = learner('ancestor', 'foreign');
  await receiveEntries(2, 3);
  expect(seen).toEqual({ deliveredTerms: [2, 3], queries: 1, isHalted: false });
  reconnect();
  await receiveEntries(3);
  expect(seen).toEqual({ deliveredTerms: [2, 3], queries: 2, isHalted: true });
});
