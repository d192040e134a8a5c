/** Finds the ephemeral host that a joining host is to replace. Pure. */

import type { Problem } from '../../api/status.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { withBlockingVoters } from '../absence/blocking-voters.ts';
import type { RequestOf } from '../rpc/rpc.ts';
import { isAt, isGone, type Member } from '../state/members/member.ts';
import type { ClusterState } from '../state/state.ts';

/** The code of the refusal after which `join --wait-for-cluster` tries again. */
export const REPLACEMENT_PENDING = 'replacement-pending';

type Join = Pick<
  RequestOf<'join'>,
  'tokenId' | 'publicKey' | 'name' | 'address' | 'port' | 'localAddress' | 'behindNat'
>;

export interface Replacement {
  readonly predecessor: Member;
  readonly reason: 'address' | 'name';
}

/**
 * The ephemeral host that a join would replace. Null unless the token is ephemeral, and another ephemeral host has the
 * requested name. `seenAt` is where the request came from.
 */
export function replacementFor(state: ClusterState, request: Join, seenAt: string): Replacement | null {
  if (!state.tokens.get(request.tokenId)?.ephemeral) return null;
  const predecessor = state.members.values().find(({ name }) => name === request.name);
  if (predecessor?.ephemeral === undefined || predecessor.publicKey === request.publicKey) return null;
  const isVerified = seenAt === predecessor.address || seenAt === predecessor.localAddress;
  return { predecessor, reason: isVerified && isAt(predecessor, request) ? 'address' : 'name' };
}

export function replacementPending(
  { predecessor, reason }: Replacement,
  obstacle: Problem | null,
): UserError {
  const { name, ephemeral } = predecessor;
  let condition = 'it has been gone for 30 seconds';
  if (reason === 'name')
    condition = ephemeral?.repliesToProbes
      ? 'it has been gone for 10 minutes, and all voters confirm that'
      : 'it is removed, because it has another address and has not replied to probes';
  const refusal = userError(
    REPLACEMENT_PENDING,
    EXIT.conflict,
    `The name ${name} belongs to an ephemeral host that ${isGone(predecessor) ? 'is gone' : 'seems to be running'}. That host can be replaced once ${condition}.`,
    `Wait for that with --wait-for-cluster, choose another --name, or run "tsflannel member rm ${name} --yes" on a voter.`,
  );
  const needsAllVoters = reason === 'name' && isGone(predecessor);
  return needsAllVoters ? withBlockingVoters(refusal, obstacle) : refusal;
}
