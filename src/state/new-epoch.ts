/**
 * The state that a new epoch of a cluster begins with, after a lost quorum or from a snapshot: one member, and
 * everything else as it was. The other members have to join again, and their replica ids are retired. Leases stay with
 * their hosts, so that each finds its subnet when it joins. Old tokens and answers go, because they belong to the old
 * CA. Pure.
 */
import { toReplicaId } from '../../raft/core/types.ts';
import type { Member, MemberProfile } from './member.ts';
import { withNames } from './names.ts';
import type { ClusterState } from './state.ts';
import { type TokenGrant, tokenOf } from './token.ts';

export interface EpochStart {
  /** The number of the new epoch. Has to be above every epoch that this cluster ever had. */
  readonly epoch: number;
  /** The only member. */
  readonly profile: MemberProfile;
  /** The only token. */
  readonly token: TokenGrant;
  /** The certificate of the new CA; PEM. */
  readonly caCertificates: string;
}

export function newEpoch(
  state: ClusterState,
  { epoch, profile, token, caCertificates }: EpochStart,
): { readonly state: ClusterState; readonly member: Member } {
  const replicaId = state.nextReplicaId;
  const member: Member = { ...profile, replicaId, joinedAt: state.time };
  const next: ClusterState = {
    ...state,
    epoch,
    nextReplicaId: toReplicaId(replicaId + 1),
    members: new Map([[member.nodeId, member]]),
    tokens: new Map([[token.id, tokenOf(token, state.time)]]),
    answers: [],
    // The other hosts report their container names when they have joined.
    names: withNames(new Map(), member.nodeId, state.names.get(member.nodeId) ?? []),
    ca: { certificates: caCertificates, holders: [replicaId] },
  };
  return { state: next, member };
}
