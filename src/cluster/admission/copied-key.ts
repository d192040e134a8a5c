/**
 * Tells a host that joins again from another machine with the same key. `leave` keeps the key, so all copies of a disk
 * image can have it, and admitting a second copy would evict the first. Pure.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import type { RequestOf } from '../rpc/rpc.ts';
import { isAt, type Member, nodeIdOf } from '../state/members/member.ts';
import { answerTo, type ClusterState, ownLease } from '../state/state.ts';

/** The code of the refusal after which a host without a membership joins with a new key. */
export const KEY_IN_USE = 'key-in-use';

type Join = RequestOf<'join'>;

/** The refusal for a join with the key of another machine; else null. */
export function copiedKeyError(
  state: ClusterState,
  request: Join,
  isConnected: (replica: ReplicaId) => boolean,
): UserError | null {
  const member = state.members.get(nodeIdOf(request.publicKey));
  if (member === undefined) return keptLeaseError(state, request);
  return isSameHost(state, member, request, isConnected(member.replicaId)) ? null : keyInUse(member.name);
}

/** A member joins again to resume an interrupted join, or because it has lost cluster.json. */
function isSameHost(state: ClusterState, member: Member, request: Join, isConnected: boolean): boolean {
  const isUnchanged = member.name === request.name && isAt(member, request);
  const isResumed = answerTo(state, request.requestId, member.nodeId) !== undefined;
  // The session of an interrupted join may still be open.
  return isConnected ? isUnchanged && isResumed : isUnchanged || isResumed;
}

/** Protects the lease of a host that is no member but may run, as after a recovery. That host may have moved. */
function keptLeaseError(state: ClusterState, { publicKey, name, address }: Join): UserError | null {
  const nodeId = nodeIdOf(publicKey);
  const attributes = ownLease(state, nodeId)?.attributes;
  if (attributes === undefined || [attributes.publicIp, attributes.publicIpv6].includes(address)) return null;
  const holder = state.history.tenures.findLast((period) => period.nodeId === nodeId)?.name ?? name;
  return holder === name ? null : keyInUse(holder);
}

function keyInUse(holder: string): UserError {
  return userError(
    KEY_IN_USE,
    EXIT.conflict,
    `This host has the same key as host ${holder}, so its data directory seems to be a copy.`,
    `Run "tsflannel down --purge" here, then join again. If this is ${holder} itself, join with "--name ${holder}".`,
  );
}
