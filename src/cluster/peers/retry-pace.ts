/**
 * How much slower the hosts of a large cluster retry. They all lose a voter at the same moment. At the pace of a small
 * cluster they would start more TLS handshakes than the voter can finish, and each would time out and start again.
 */
import { randomInt } from 'node:crypto';
import { FEW_LEARNERS_MAX } from '../../../raft/index.ts';
import { cached } from '../../lib/immutable.ts';
import { isGone } from '../state/members/member.ts';
import { type ClusterState, ownLease } from '../state/state.ts';

const PAUSE_STEP_MS = 10_000;
/** Reached with a thousand hosts. Up to there, all hosts together send about six queries of each kind a second. */
const PAUSE_MS_MAX = 300_000;

/** The factor for a learner's backoff, by which all learners together dial about as often as those of a small cluster. */
export function slowdown(state: ClusterState | null): number {
  return state === null ? 1 : Math.max(1, Math.floor(presentHosts(state) / FEW_LEARNERS_MAX));
}

/** Counts the members that may be running. The others dial nobody. */
const presentHosts = cached((state: ClusterState): number => {
  const members = [...state.members.values()];
  return members.filter((host) => !isGone(host) && ownLease(state, host.nodeId)?.state !== 'absent').length;
});

/** A random addition to the pause before a query that opens a connection of its own; 0 in a small cluster. */
export function extraPauseMs(state: ClusterState | null): number {
  const longestMs = Math.min(PAUSE_MS_MAX, (slowdown(state) - 1) * PAUSE_STEP_MS);
  return randomInt(longestMs + 1);
}
