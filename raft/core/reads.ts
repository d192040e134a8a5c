/**
 * ReadIndex (thesis 6.4): linearizable reads without a write. A leader confirms a read when a quorum has
 * responded to a heartbeat round (heartbeats with one sequence number) that was sent after the read began.
 * Old or duplicated responses have a lower sequence number and do not count. No clock is trusted.
 *
 * All waiting reads share the next heartbeat round, and only one such round is open at a time. So reads cost
 * one heartbeat per voter and round trip, however many reads there are.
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
 * Sends heartbeats to the voters to confirm the waiting reads. Waits until the leader has committed an entry
 * of its own term, because before that it does not know the cluster's commit index (thesis 6.4).
 */
export function advanceReads(replica: ReplicaState, leader: LeaderRole): void {
  const { reads } = leader;
  // Check the open reads here too: a membership change may have removed the voter whose response was missing,
  // and then no further response would trigger the check.
  confirmReads(replica, leader);

  const knowsCommit = replica.log.term(replica.commit) === replica.term;
  if (reads.waiting.length === 0 || reads.round !== null || !knowsCommit) return;

  const voters = [...leader.peers].filter(([id]) => isVoter(replica.log.configuration, id));
  const sequence = sendRound(replica, leader, voters);
  reads.round = { sequence, index: replica.commit, ids: reads.waiting };
  reads.waiting = [];

  // A sole voter is its own quorum, and will get no response.
  confirmReads(replica, leader);
}

/** Confirms the open reads once a quorum has responded to the heartbeats that were sent for them. */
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
