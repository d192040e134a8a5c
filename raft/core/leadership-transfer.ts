/**
 * Leadership transfer (thesis 3.10): the leader refuses proposals, waits until the target has its whole log,
 * and asks it to campaign at once (election.ts). After one minimum election timeout without success the
 * leader carries on as before.
 */
import type { LeaderRole, ReplicaState } from './replica-state.ts';
import type { ReplicaId } from './types.ts';

export type TransferResult =
  | { readonly kind: 'started' }
  | { readonly kind: 'not-leader'; readonly leader: ReplicaId | null }
  | { readonly kind: 'in-progress' }
  | { readonly kind: 'invalid'; readonly reason: string };

export function transferLeadership(replica: ReplicaState, target: ReplicaId): TransferResult {
  const { role, log, now, options } = replica;
  if (role.kind !== 'leader') return { kind: 'not-leader', leader: replica.leader };
  if (role.transfer !== null) return { kind: 'in-progress' };
  if (target === replica.id) return { kind: 'invalid', reason: `replica ${target} is already the leader` };
  if (!log.configuration.voters.includes(target)) {
    return { kind: 'invalid', reason: `replica ${target} is not a voter` };
  }

  const deadline = now + options.electionTimeoutMsMin;
  role.transfer = { target, deadline, askedAt: Number.NEGATIVE_INFINITY };
  return { kind: 'started' };
}

/**
 * Asks the target to campaign as soon as it has the whole log. The request may be lost, so it is repeated
 * with each heartbeat.
 */
export function advanceTransfer(replica: ReplicaState, leader: LeaderRole): void {
  const { transfer } = leader;
  if (transfer === null) return;

  const { now, id: from, term, options, log } = replica;
  const isUpToDate = leader.peers.get(transfer.target)?.match === log.lastIndex;
  if (!isUpToDate || now < transfer.askedAt + options.heartbeatMs) return;

  transfer.askedAt = now;
  replica.send({ kind: 'timeout-now', from, to: transfer.target, term });
}

/** Gives the transfer up after its deadline, or when the target is no longer a voter. */
export function expireTransfer(replica: ReplicaState, leader: LeaderRole): void {
  const { transfer } = leader;
  if (transfer === null) return;
  const isVoter = replica.log.configuration.voters.includes(transfer.target);
  if (replica.now >= transfer.deadline || !isVoter) leader.transfer = null;
}
