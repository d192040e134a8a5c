/** What the leader knows about a lack of room for a new host. Pure. */
import type { ReplicaId } from '../../../raft/index.ts';
import type { CommandResult } from '../state/command.ts';
import { type ClusterState, memberByReplica, ownLease } from '../state/state.ts';

/** Adds the disconnected learners to the refusal `no-free-subnet`, because the state machine knows of no sessions. */
export function withPruneAdvice(
  result: CommandResult,
  state: ClusterState,
  disconnected: readonly ReplicaId[],
): CommandResult {
  if (result.kind !== 'refused' || result.refusal.code !== 'no-free-subnet') return result;
  const members = disconnected.flatMap((id) => memberByReplica(state, id) ?? []);
  const count = members.filter(({ nodeId }) => ownLease(state, nodeId) !== undefined).length;
  if (count === 0) return result;
  const holders = count === 1 ? '1 learner with a subnet is' : `${count} learners with subnets are`;
  const text = `${result.refusal.text} ${holders} not responding.`;
  const fix =
    'On a voter, "tsflannel member prune --down-for 10s" lists the hosts that are gone, and asks before it frees their subnets.';
  return { kind: 'refused', refusal: { ...result.refusal, text, fix } };
}
