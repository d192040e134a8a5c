/**
 * Heartbeat rounds. A round is one heartbeat that a leader sends to several peers under one sequence number.
 * The number in a response tells the leader that the peer still followed it when that round was sent. A
 * round's send time is kept for the maximum election timeout; an older round cannot prove that the leader
 * still has a quorum.
 */

import type { Progress } from './progress.ts';
import type { LeaderRole, ReplicaState } from './replica-state.ts';
import { type ReplicaId, toLogIndex } from './types.ts';

/** Sends a heartbeat with the next sequence number to each of `peers`, and returns that number. */
export function sendRound(
  replica: ReplicaState,
  leader: LeaderRole,
  peers: readonly (readonly [ReplicaId, Progress])[],
): number {
  const { now, options, id: from, term } = replica;
  leader.sequence += 1;
  const { sequence, rounds } = leader;

  while (rounds[0] !== undefined && now - rounds[0].sentAt >= options.electionTimeoutMsMax) rounds.shift();
  rounds.push({ sequence, sentAt: now });

  for (const [to, progress] of peers) {
    const commit = toLogIndex(Math.min(progress.match, replica.commit));
    replica.send({ kind: 'heartbeat-request', from, to, term, commit, sequence });
  }
  return sequence;
}

/** When the round with this sequence number was sent. Null if it was never sent, or too long ago. */
export function roundSentAt(leader: LeaderRole, sequence: number): number | null {
  const [first] = leader.rounds;
  return first === undefined ? null : (leader.rounds[sequence - first.sequence]?.sentAt ?? null);
}
