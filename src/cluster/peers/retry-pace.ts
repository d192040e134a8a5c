/**
 * Slows down the search for a missing voter in a large cluster. All hosts lose the voter at the same moment, and most
 * of their queries need an anonymous TLS handshake. Unlike a session's handshake, it bypasses the handshake queue.
 */
import { randomInt } from 'node:crypto';
import { FEW_LEARNERS_MAX } from '../../../raft/index.ts';
import { cached } from '../../lib/collections/immutable.ts';
import { isGone } from '../state/members/member.ts';
import { type ClusterState, ownLease } from '../state/state.ts';

const PAUSE_STEP_MS = 10_000;
/**
 * The longest extra pause, which is reached with a thousand hosts. Up to that size, all hosts together send about
 * six queries of each kind a second.
 */
const PAUSE_MS_MAX = 300_000;

/**
 * The factor by which a learner lengthens its pauses, so that all learners together search about as often as in a
 * small cluster.
 */
export function slowdown(state: ClusterState | null): number {
  return state === null ? 1 : Math.max(1, Math.floor(presentHosts(state) / FEW_LEARNERS_MAX));
}

/** Counts the members that may be running, because only those search for a voter. */
const presentHosts = cached((state: ClusterState): number => {
  const members = [...state.members.values()];
  return members.filter((host) => !isGone(host) && ownLease(state, host.nodeId)?.state !== 'absent').length;
});

/** A random addition to the pause before a query that opens a connection of its own; 0 in a small cluster. */
export function extraPauseMs(state: ClusterState | null): number {
  const longestMs = Math.min(PAUSE_MS_MAX, (slowdown(state) - 1) * PAUSE_STEP_MS);
  return randomInt(longestMs + 1);
}
