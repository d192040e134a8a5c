/**
 * Distinguishes a member that joins again from a different machine that has a copy of its key. `leave` keeps the key,
 * so all copies of a disk image can have it, and admitting a second copy would evict the first.
 */
import type { ReplicaId } from '../../../raft/index.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { evidenceOf, isReached } from '../absence/evidence.ts';
import type { RollCall } from '../absence/roll-call.ts';
import type { RequestOf } from '../rpc/rpc.ts';
import { isAt, type Member, nodeIdOf } from '../state/members/member.ts';
import { answerTo, type ClusterState, ownLease } from '../state/state.ts';

/**
 * The error code for a key that another machine uses. After this error, a host without a membership joins
 * with a new key.
 */
export const KEY_IN_USE = 'key-in-use';

type Join = RequestOf<'join'>;

/** The part of the leader's replica that finds out whether a host is running. */
export interface HostFinder {
  readonly id: ReplicaId;
  readonly rollCall: Pick<RollCall, 'call' | 'probe'>;
  reachesAgent(replica: ReplicaId): boolean;
}

/** The refusal for a join with the key of another machine; else null. */
export async function copiedKeyError(
  state: ClusterState,
  request: Join,
  leader: HostFinder,
): Promise<UserError | null> {
  const member = state.members.get(nodeIdOf(request.publicKey));
  if (member === undefined) return await keptLeaseError(state, request, leader);
  if (await isSameHost(state, member, request, leader)) return null;
  // A join under a permanent member's name would be refused with a new key too. So report the name as taken, because
  // KEY_IN_USE would make the host discard a key that may be the original.
  return member.name === request.name && !member.ephemeral ? twinRuns(member) : keyInUse(member.name);
}

/**
 * Whether a join comes from the member's own machine. A member joins again to resume an interrupted join, or
 * because it has lost cluster.json.
 */
async function isSameHost(
  state: ClusterState,
  member: Member,
  request: Join,
  leader: HostFinder,
): Promise<boolean> {
  if (member.replicaId === leader.id) return false;
  const hasName = member.name === request.name;
  const hasAddress = isAt(member, request);
  const isResumed = answerTo(state, request.requestId, member.nodeId) !== undefined;
  // The session of an interrupted join may still be open.
  if (leader.reachesAgent(member.replicaId)) return hasName && hasAddress && isResumed;
  if (hasAddress) return hasName || isResumed;
  // A new join may take an ephemeral member's name only by the rules of replacement.ts, which protect a member that is
  // merely rebooting.
  if (!hasName || (member.ephemeral && !isResumed)) return false;
  return !isReached(evidenceOf(await leader.rollCall.call([member]), member));
}

/**
 * The error for a join with the key of a non-member that still has a lease and may be running, as after a
 * recovery; else null. The join is allowed if it may come from that same host, which may have moved.
 */
async function keptLeaseError(
  state: ClusterState,
  request: Join,
  leader: HostFinder,
): Promise<UserError | null> {
  const { publicKey, name, address, localAddress = address } = request;
  const nodeId = nodeIdOf(publicKey);
  const attributes = ownLease(state, nodeId)?.attributes;
  if (attributes === undefined || attributes.publicIpv6 === address) return null;
  const hasLocalAddress = attributes.interfaceIp === localAddress;
  const isShared = attributes.behindNat || request.behindNat;
  if (attributes.publicIp === address && (hasLocalAddress || !isShared)) return null;
  const holder = state.history.tenures.findLast((period) => period.nodeId === nodeId)?.name ?? name;
  if (holder !== name) return keyInUse(holder);
  // With the same interface address, this may be the same host behind a router with a new public address. Its tunnel
  // follows it there, so a probe would reach the joining host itself, and prove nothing.
  if (hasLocalAddress) return null;
  return (await leader.rollCall.probe(nodeId)) === 'replied' ? keyInUse(holder) : null;
}

function twinRuns({ name, address }: Member): UserError {
  return userError(
    'name-taken',
    EXIT.conflict,
    `The name ${name} belongs to a host at ${address} that has the same key and seems to be running.`,
    `Choose another --name. If this is ${name} itself, run "tsflannel down" here, then join again.`,
  );
}

function keyInUse(holder: string): UserError {
  return userError(
    KEY_IN_USE,
    EXIT.conflict,
    `This host has the same key as host ${holder}, so its data directory seems to be a copy.`,
    `Run "tsflannel down --purge" here, then join again. If this is ${holder} itself, run only "tsflannel down", and join with "--name ${holder}".`,
  );
}
