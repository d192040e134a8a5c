/** Decides with whom a host compares its history, and when, at a constant cost for each voter. Pure. */
import { isLarge, type ReplicaId } from '../../../raft/index.ts';
import type { Replica } from '../replica/replica.ts';

export const INTERVAL_MS = 30_000;
const DELAY_MS = 500;
/** The time between two learners' comparisons in a large cluster, where they take turns. */
const TURN_MS = 300;
const UNREACHABLE_MAX = 3;

export interface Pace {
  /** The time from a new session or leader to the next comparison. */
  readonly delayMs: number;
  readonly intervalMs: number;
}

/**
 * True if this host must wait its turn to compare. The learners of a large cluster do, because all see a new
 * leader at the same moment.
 */
export function takesTurns({ raft }: Replica): boolean {
  return raft.role === 'learner' && isLarge(raft.configuration);
}

/**
 * The delay and interval of this host's comparisons. `phase`, from 0 to 1, is its place among the learners
 * that take turns.
 */
export function paceOf(replica: Replica, phase: number): Pace {
  const roundMs = takesTurns(replica) ? replica.raft.configuration.learners.length * TURN_MS : 0;
  return { delayMs: DELAY_MS + phase * roundMs, intervalMs: Math.max(INTERVAL_MS, roundMs) };
}

/** The longest time between two comparisons, whichever host starts them. */
export function longestIntervalMs({ raft }: Replica): number {
  return Math.max(INTERVAL_MS, raft.configuration.learners.length * TURN_MS);
}

export function peersToCompare(replica: Replica): readonly ReplicaId[] {
  // A host that may be a clone has suspended its sessions. It must not compare, or its old state would pass for the
  // original's.
  if (replica.sessions.isHeld) return [];

  const peers = replica.peers().map((peer) => peer.replica);
  const compared = peers.filter((peer) => isCompared(replica, peer));
  if (replica.raft.role === 'leader') return [...compared, ...possibleFounders(replica)];
  return takesTurns(replica) && replica.removedBy === null ? compared.slice(0, 1) : compared;
}

/**
 * The oldest learners without a session, which may once have been the cluster's only member. If such a host's
 * disk was rolled back to that time, it leads a cluster of its own, and connects to nobody.
 */
function possibleFounders(replica: Replica): readonly ReplicaId[] {
  const permanent = [...(replica.state?.members.values() ?? [])].filter(
    ({ ephemeral }) => ephemeral === undefined,
  );
  const ids = permanent.map(({ replicaId }) => replicaId);

  // Members are in the order of their joins. Only an earlier one can have been the only member.
  const older = ids.slice(0, Math.max(0, ids.indexOf(replica.id)));
  return older.filter((id) => !replica.isVoter(id) && !replica.reachesAgent(id)).slice(0, UNREACHABLE_MAX);
}

/**
 * Whether this host compares its history with the peer's. In a large cluster, voters do not start comparisons with
 * learners; the learners start them. A comparison in such a cluster also needs an existing session, because a
 * disconnected voter may be overloaded. A host that was rejected as a non-member is exempt, since it cannot have a
 * session.
 */
export function isCompared(replica: Replica, peer: ReplicaId): boolean {
  const isReachable = replica.reachesAgent(peer) || replica.removedBy !== null;
  if (!isLarge(replica.raft.configuration)) return isReachable || replica.isVoter(peer);

  const leader = replica.conflictWith ?? replica.raft.leader;
  if (takesTurns(replica) && leader !== null) return isReachable && peer === leader;
  return isReachable && replica.isVoter(peer);
}
