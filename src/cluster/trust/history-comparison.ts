/**
 * Decides whether two replicas have different committed histories. Raft's log matching cannot: an only voter
 * whose disk was rolled back uses its terms and indexes a second time. No rule here depends on timing, so a
 * slow host is never reported. Pure.
 */
import type { RaftSummary, ReplicaId } from '../../../raft/index.ts';
import type { HistoryPosition } from '../rpc/history-protocol.ts';
import type { AnswerOf } from '../rpc/rpc.ts';
import { stateDigest } from '../state/inventory.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { type ClusterState, isRetired } from '../state/state.ts';

export type Verdict = 'same' | 'diverged' | 'undecided';
type Response = Pick<AnswerOf<'history'>, 'position' | 'sender'>;

export function positionOf(raft: RaftSummary, state: ClusterState, isOnlyVoter: boolean): HistoryPosition {
  return {
    term: raft.term,
    isLeader: raft.role === 'leader',
    isOnlyVoter,
    lastIndex: raft.last.index,
    stateIndex: state.index,
    appliedIndex: raft.applied,
    digest: stateDigest(state),
  };
}

/** The membership status, according to `state`, of a host that claims a replica id. */
export function membershipIn(
  state: ClusterState,
  nodeId: NodeId,
  claimed: ReplicaId,
): Response['sender'] | 'removed' {
  const recorded = state.members.get(nodeId)?.replicaId;
  if (recorded === undefined) return isRetired(state, claimed) ? 'removed' : 'unknown';
  if (recorded === claimed) return 'member';
  return recorded > claimed ? 'replaced' : 'unknown';
}

/**
 * Compares another host's history with this host's. `before` and `after` are this host's positions before and after
 * the response. `before` must include the log entry of this host's join.
 */
export function compareHistories(
  before: HistoryPosition,
  response: Response,
  after: HistoryPosition,
): Verdict {
  const other = response.position;
  if (hasLostEntries(other, before) || hasLostEntries(after, other)) return 'diverged';
  // The other host does not know this host although it has applied as many entries, so its log lacks this
  // host's join.
  if (response.sender === 'unknown' && other.appliedIndex >= before.appliedIndex) return 'diverged';

  const comparable = [after, before].find((own) => haveCommonIndex(own, other));
  if (comparable === undefined) return 'undecided';
  return comparable.digest === other.digest ? 'same' : 'diverged';
}

/**
 * True if `replica` has lost committed entries. An only voter or a current leader must have every entry that
 * another host had applied at the position `earlier` (Raft paper, 5.4).
 */
function hasLostEntries(replica: HistoryPosition, earlier: HistoryPosition): boolean {
  const mustHaveAll = replica.isOnlyVoter || (replica.isLeader && replica.term >= earlier.term);
  return mustHaveAll && replica.lastIndex < earlier.appliedIndex;
}

function haveCommonIndex(a: HistoryPosition, b: HistoryPosition): boolean {
  return a.stateIndex <= b.appliedIndex && b.stateIndex <= a.appliedIndex;
}
