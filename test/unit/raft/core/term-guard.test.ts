/** How a replica that does not vote can raise the term of others. */
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { toLogIndex } from '../../../../raft/core/types.ts';
import { configuration, diskOf } from './network.ts';
import { at, Solo } from './solo.ts';

const LEARNER = 4;
const withLearner = configuration([1, 2, 3], [LEARNER]);

function respond(solo: Solo, from: number, term: number): void {
  solo.receive({ kind: 'heartbeat-response', from, term, sequence: 0, lastIndex: toLogIndex(1) });
}

function lead(solo: Solo, term: number): void {
  solo.receive({ kind: 'heartbeat-request', from: LEARNER, term, commit: toLogIndex(0), sequence: 1 });
}

test("a leader catches up with a former candidate's later term, but only once a minute", () => {
  const voter = new Solo(diskOf([1], configuration([1], [LEARNER])));
  voter.advance(0);
  const deposeAndReturn = (): number => {
    respond(voter, LEARNER, voter.core.status.term + 3);
    voter.advance(2_000);
    expect(voter.core.status.role).toBe('leader');
    return voter.core.status.term;
  };
  const { term } = voter.core.status;
  expect(deposeAndReturn()).toBe(term + 4);
  expect(deposeAndReturn()).toBe(term + 4);
  voter.advance(60_000);
  expect(deposeAndReturn()).toBe(term + 8);
});

test.each([1_003, 2 ** 40, Number.MAX_SAFE_INTEGER])('a leader ignores a learner in term %i', (far) => {
  const leader = Solo.leader(diskOf([1], withLearner));
  respond(leader, LEARNER, far);
  expect(leader.core.status).toMatchObject({ role: 'leader', term: 2 });
});

test("a follower adopts the term in a voter's response, and not that in a learner's", () => {
  const follower = new Solo(diskOf([1], withLearner));
  respond(follower, LEARNER, 2);
  expect(follower.core.status.term).toBe(1);
  respond(follower, 2, 2 ** 40);
  expect(follower.core.status.term).toBe(2 ** 40);
});

test('a replica that has missed a promotion and many elections follows the new leader, and a new one follows in any term', () => {
  const returning = new Solo(diskOf([1], withLearner));
  lead(returning, 500_000);
  expect(returning.core.status).toMatchObject({ leader: LEARNER, term: 500_000 });
  const joining = new Solo(diskOf([], withLearner));
  lead(joining, 2 ** 40);
  expect(joining.core.status).toMatchObject({ leader: LEARNER, term: 2 ** 40 });
});

test('whatever a learner requests of a replica without a leader, the term grows by about one a millisecond at most', async () => {
  const step = fc.oneof(
    fc.maxSafeNat(),
    fc.integer({ min: 0, max: 2 ** 33 }),
    fc.constant(Number.MAX_SAFE_INTEGER),
  );
  const request = fc.record({ step, isVote: fc.boolean(), pauseMs: fc.nat(5_000) });
  await fc.assert(
    fc.property(fc.array(request, { minLength: 5 }), (requests) => {
      const voter = new Solo(diskOf([1], withLearner));
      for (const { step, isVote, pauseMs } of requests) {
        voter.advance(pauseMs);
        const term = Math.min(voter.core.status.term + step, Number.MAX_SAFE_INTEGER);
        if (isVote)
          voter.receive({ kind: 'vote-request', from: LEARNER, term, last: at(1, 1), transfer: true });
        else lead(voter, term);
      }
      expect(voter.core.status.term).toBeLessThanOrEqual(1 + 2 ** 32 + voter.now);
    }),
  );
});
