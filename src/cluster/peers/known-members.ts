/** What this host knows of other members: from the log or, until that has arrived, from cluster.json (`known`). Pure. */
import type { RaftSummary, ReplicaId } from '../../../raft/index.ts';
import type { NodeRef } from '../../api/status.ts';
import type { KnownMember } from '../cluster-file.ts';
import { type ClusterState, memberByReplica } from '../state/state.ts';

/**
 * The ids of the voters; during a change, both the old and the new ones. Until the log has arrived, those in
 * `known`.
 */
export function votersOf(
  { voters, outgoing }: RaftSummary['configuration'],
  known: readonly KnownMember[],
): readonly ReplicaId[] {
  if (voters.length === 0) return known.map(({ replicaId }) => replicaId);
  return [...new Set([...voters, ...outgoing])];
}

/** The node id and name of a replica. Without a member record, the name is the replica's address or id. */
export function refOf(
  replica: ReplicaId,
  state: ClusterState | null,
  known: readonly KnownMember[],
): NodeRef {
  const member = memberByReplica(state, replica);
  if (member !== undefined) return { id: member.nodeId, name: member.name };
  const stored = known.find((one) => one.replicaId === replica);
  return { id: stored?.nodeId ?? '', name: stored?.endpoint.host ?? `replica ${replica}` };
}

/** A member as cluster.json stores it; undefined if the state has no record of it. */
export function toKnownMember(replicaId: ReplicaId, state: ClusterState): KnownMember | undefined {
  const member = memberByReplica(state, replicaId);
  if (member === undefined) return undefined;
  const { nodeId, address: host, port, localAddress, dnsName } = member;
  const others = { ...(localAddress && { localAddress }), ...(dnsName && { dnsName }) };
  return { replicaId, nodeId, endpoint: { host, port }, ...others };
}
