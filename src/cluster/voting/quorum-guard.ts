/** Decides whether the cluster keeps its quorum without a member. Pure. */
import type { RaftStatus, ReplicaId } from '../../../raft/index.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import type { Member } from '../state/members/member.ts';

interface CountingReplica {
  readonly id: ReplicaId;
  readonly raft: Pick<RaftStatus, 'configuration'>;
  isConnectedAndWritable(replica: ReplicaId): boolean;
}

export function isMajority(voters: readonly ReplicaId[], counts: (voter: ReplicaId) => boolean): boolean {
  return voters.filter(counts).length > voters.length / 2;
}

/** The error if the cluster would lose its quorum without this member, else null. */
export function quorumError(replica: CountingReplica, { replicaId, name }: Member): UserError | null {
  const { voters } = replica.raft.configuration;
  if (!voters.includes(replicaId)) return null;
  const others = voters.filter((voter) => voter !== replicaId);
  const canVote = (voter: ReplicaId): boolean =>
    voter === replica.id || replica.isConnectedAndWritable(voter);
  if (isMajority(others, canVote)) return null;
  return userError(
    'costs-the-quorum',
    EXIT.failed,
    `Without ${name} the cluster would have no quorum: ${others.filter(canVote).length} of ` +
      `${others.length} other voters are reachable and can write.`,
    others.length === 0
      ? 'Add voters until there are three ("tsflannel token create --role voter").'
      : 'Start the unreachable voters or repair their disks first (see "tsflannel status"), or add new ones.',
  );
}
