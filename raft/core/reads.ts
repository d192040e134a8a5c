/**
 * ReadIndex (thesis 6.4): linearizable reads without a write. A leader answers a read when a quorum has answered a
 * heartbeat round that began after the read. The leader numbers the rounds itself, so an old or duplicated answer
 * proves nothing. No clock is trusted.
 *
 * Waiting reads share the next round, and there is one round at a time. The cost is one heartbeat to each voter a round
 * trip, however many reads there are.
 */

import { sendRound } from './heartbeat.ts';
import { isVoter } from './membership.ts';
import { quorumReached } from './quorum.ts';
import type { LeaderRole, ReplicaState } from './replica-state.ts';
import type { ReplicaId } from './types.ts';

export type ReadResult =
  | { readonly kind: 'pending'; readonly id: number }
  | { readonly kind: 'not-leader'; readonly leader: ReplicaId | null };

export function readIndex(replica: ReplicaState): ReadResult {
  const { role } = replica;
  if (role.kind !== 'leader') return { kind: 'not-leader', leader: replica.leader };
  const id = replica.takeReadId();
  role.reads.waiting.push(id);
  return { kind: 'pending', id };
}

/**
 * Starts a round for the waiting reads. A leader does not know the commit index before it has committed an entry of its
 * own term (thesis 6.4).
 */
export function advanceReads(replica: ReplicaState, leader: LeaderRole): void {
  const { reads } = leader;
  // A membership change may have removed the voter whose answer was missing. Then no answer follows that would trigger
  // this check.
  confirmReads(replica, leader);
  const knowsCommit = replica.log.term(replica.commit) === replica.term;
  if (reads.waiting.length === 0 || reads.round !== null || !knowsCommit) return;
  const voters = [...leader.peers].filter(([id]) => isVoter(replica.log.configuration, id));
  const sequence = sendRound(replica, leader, voters);
  reads.round = { sequence, index: replica.commit, ids: reads.waiting };
  reads.waiting = [];
  confirmReads(replica, leader);
}

/** Confirms the reads of the present round if a quorum has answered it. */
export function confirmReads(replica: ReplicaState, leader: LeaderRole): void {
  const { round } = leader.reads;
  if (round === null) return;
  const answered = quorumReached(replica.log.configuration, (id) =>
    id === replica.id ? leader.sequence : (leader.peers.get(id)?.answeredSequence ?? 0),
  );
  if (answered < round.sequence) return;
  leader.reads.round = null;
  for (const id of round.ids) replica.settleRead({ id, kind: 'confirmed', index: round.index });
}
