/** The status that a running replica reports, and the hosts that it asks for theirs to work out a recovery plan. Pure. */
import type { RaftSummary, ReplicaId } from '../../../raft/index.ts';
import type { NodeRef } from '../../api/status.ts';
import type { Contact } from '../cluster-file.ts';
import { type ReplicaStatus, STATUS_HOSTS_MAX } from '../rpc/replica-status-protocol.ts';
import type { Member, Role } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { type ClusterState, memberByReplica } from '../state/state.ts';
import type { Trust } from '../trust/trust.ts';
import { votersOf } from './known-members.ts';
import { endpointsFrom } from './member-endpoints.ts';

/** How many learners are asked. Their state matters if no voter is intact, or if they have become voters since a backup. */
const LEARNERS_MAX = 8;

export interface ReportingReplica {
  readonly id: ReplicaId;
  readonly identity: { readonly nodeId: NodeId };
  readonly raft: RaftSummary;
  readonly state: ClusterState | null;
  /** Why the replica is halted; null while it takes part in Raft. */
  readonly halted: object | null;
  readonly trust: Pick<Trust, 'counts' | 'countsAsVoter'>;
  isConnectedAndWritable(replica: ReplicaId): boolean;
}

function roleOf(voters: readonly ReplicaId[], { replicaId, wantsVoter }: Member): Role {
  if (voters.includes(replicaId)) return 'voter';
  return wantsVoter === false ? 'bound-learner' : 'learner';
}

/** The records of the members, from a running replica or from a backup. */
export interface MemberRecords extends Pick<ReportingReplica, 'identity' | 'state'> {
  readonly raft: Pick<RaftSummary, 'configuration'>;
  readonly trust: Pick<Trust, 'counts'>;
}

/**
 * The hosts to ask for their status: the other voters, the oldest permanent learners, and the members in
 * `also`.
 */
export function contactsOf(records: MemberRecords, also: readonly ReplicaId[] = []): readonly Contact[] {
  const { state, identity, trust } = records;
  const members = [...(state?.members.values() ?? [])];
  const own = state?.members.get(identity.nodeId);
  const voters = voterIds(records);
  const learners = members.filter(({ replicaId, ephemeral }) => !voters.includes(replicaId) && !ephemeral);
  const oldest = learners.slice(0, LEARNERS_MAX).map(({ replicaId }) => replicaId);
  return [...new Set([...voters, ...oldest, ...also])]
    .flatMap((id) => memberByReplica(state, id) ?? [])
    .filter((member) => member !== own)
    .slice(0, STATUS_HOSTS_MAX)
    .map((member) => ({
      id: member.nodeId,
      name: member.name,
      role: roleOf(voters, member),
      isTrusted: trust.counts('newer-epoch', member.replicaId),
      ...(member.behindNat && { behindNat: true }),
      endpoints: [
        ...endpointsFrom(own, member),
        ...(member.dnsName === undefined ? [] : [{ host: member.dnsName, port: member.port }]),
      ],
    }));
}

export function votersNamed(replica: ReportingReplica): readonly (NodeRef & { readonly id: NodeId })[] {
  const members = voterIds(replica).flatMap((voter) => memberByReplica(replica.state, voter) ?? []);
  return members.slice(0, STATUS_HOSTS_MAX).map(({ nodeId, name }) => ({ id: nodeId, name }));
}

/** The status that this replica reports to other hosts; null until the log has reached this host's join. */
export function replicaStatusOf(
  replica: ReportingReplica,
  rolledBackOrDamaged: readonly NodeId[],
): ReplicaStatus | null {
  const own = memberByReplica(replica.state, replica.id);
  if (own === undefined) return null;
  const { last } = replica.raft;
  const voters = votersNamed(replica);
  return {
    name: own.name,
    role: roleOf(voterIds(replica), own),
    hasQuorum: hasQuorum(replica),
    lastTerm: last.term,
    lastIndex: last.index,
    voters,
    unfit: voters.map(({ id }) => id).filter((id) => rolledBackOrDamaged.includes(id)),
  };
}

/**
 * Whether this replica is connected to a leader or to a majority of the voters. Raft's leader alone is not enough:
 * Raft remembers a leader for a moment after its session has ended, and elects one only a moment after the sessions
 * have opened.
 */
function hasQuorum(replica: ReportingReplica): boolean {
  if (replica.halted !== null) return false;
  const voters = voterIds(replica);
  const present = voters.filter((voter) => voter === replica.id || replica.isConnectedAndWritable(voter));
  const { leader } = replica.raft;
  const followsLeader = leader !== null && leader !== replica.id && replica.isConnectedAndWritable(leader);
  return followsLeader || 2 * present.length > voters.length;
}

function voterIds({ raft }: Pick<MemberRecords, 'raft'>): readonly ReplicaId[] {
  return votersOf(raft.configuration, []);
}
