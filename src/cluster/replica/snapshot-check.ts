/**
 * Halts a replica before a leader's snapshot of another history replaces its state, where the leader's list of applied
 * commands cannot tell (ancestry-check.ts): the leader is of an older version, has lost its list, or the replica is
 * older than the list.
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
  // The commit index is saved lazily, so before a crash this host may have applied its whole log, and acted on it.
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
    // `findLostNetwork` assumes that this host's disk was not rolled back, so it may overrule only a sole voter.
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
