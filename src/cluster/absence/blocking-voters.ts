/** Names the unreachable voters that block the removal of vanished ephemeral hosts, which every voter must confirm. */
import type { RaftStatus, ReplicaId } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { UserError } from '../../lib/errors.ts';
import { isGone } from '../state/members/member.ts';
import { type ClusterState, memberByReplica } from '../state/state.ts';

export interface VotingReplica {
  readonly state: ClusterState | null;
  readonly id: ReplicaId;
  readonly raft: Pick<RaftStatus, 'configuration'>;
  reachesAgent(replica: ReplicaId): boolean;
}

/**
 * The problem that names the unreachable voters which block removals. Null if this voter reaches all others,
 * or no host is gone.
 */
export function blockedRemovals(replica: VotingReplica): Problem | null {
  const { id, state, raft } = replica;
  const missing = raft.configuration.voters.filter((voter) => voter !== id && !replica.reachesAgent(voter));
  const voters = missing.flatMap((voter) => memberByReplica(state, voter)?.name ?? []);
  if (state === null || voters.length === 0) return null;
  const hosts = [...state.members.values()].filter(isGone).map(({ name }) => name);
  return hosts.length === 0 ? null : problem('removal-blocked', { voters, hosts });
}

/**
 * Adds the problem `blocked`, if any, to the error for a joining host that waits for a removal. The problem's
 * advice replaces the error's.
 */
export function withBlockingVoters(refusal: UserError, blocked: Problem | null): UserError {
  return blocked === null
    ? refusal
    : { ...refusal, text: `${refusal.text} ${blocked.text}`, fix: blocked.fix };
}
