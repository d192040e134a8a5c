/**
 * Halts a replica before its state is replaced by a leader's snapshot from a diverged history. This is the fallback for
 * ancestry-check.ts, which relies on the leader's list of applied commands. That check has no answer when the leader
 * has lost its list, or when the replica's last command predates the list.
 */
import { HistoryConflictError, type RaftNode, type ReplicaId } from '../../../raft/index.ts';
import { findContradiction, findLostNetwork } from '../state/ancestry-rules.ts';
import { memberByReplica } from '../state/state.ts';
import type { ClusterStateMachine } from '../state/state-machine.ts';

type CheckedNode = Pick<RaftNode<unknown>, 'summary' | 'onApplied'>;

/**
 * Makes the state machine check each snapshot from a leader before it restores it. To be called when the node
 * has started, and before it receives messages.
 */
export function checkSnapshots(
  id: ReplicaId,
  node: CheckedNode,
  machine: ClusterStateMachine,
  isConfirmedBy: (leader: ReplicaId) => boolean,
): void {
  // Track whether the whole log has been replayed. The commit index is saved lazily, so before a crash this host may
  // have applied its whole log, and acted on it.
  const { applied, last } = node.summary();
  let hasReplayed = applied >= last.index;
  node.onApplied((index) => {
    hasReplayed = index >= last.index;
  });
  machine.beforeRestore = (current, received) => {
    const { leader, configuration } = node.summary();
    if (leader !== null && isConfirmedBy(leader)) return;
    const self = memberByReplica(current, id);
    let subject = findContradiction(current, received);
    // `findLostNetwork` assumes that this host's disk was not rolled back, so it is trusted against the leader only if
    // the leader is the sole voter.
    if (self !== undefined && hasReplayed && configuration.voters.length === 1)
      subject ??= findLostNetwork(current, received, self);
    if (subject === undefined) return;
    const sender = leader ?? configuration.voters[0] ?? id;
    throw new HistoryConflictError(
      sender,
      `the leader's snapshot contradicts committed changes to ${subject}`,
    );
  };
}
