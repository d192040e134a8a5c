/** Decides whether the cluster has room for a new host, and whether removing an ephemeral host would make room. Pure. */
import type { ReplicaId } from '../../../raft/index.ts';
import type { Problem } from '../../api/status.ts';
import type { CommandResult, Proposal } from '../state/command.ts';
import type { Member } from '../state/members/member.ts';
import { hostCapacity, isRemoved } from '../state/networks/named-network.ts';
import { type ClusterState, memberByReplica, ownLease } from '../state/state.ts';
import { transition } from '../state/state-machine.ts';
import { withBlockingVoters } from './blocking-voters.ts';

/** A command by which a new host claims a membership or a subnet. */
export type Claim = Extract<Proposal, { readonly kind: 'join' | 'acquire' }>;

/**
 * What a new host can lack, the least serious first. Without a slice of a named network it can still use the shared
 * network. Without a free subnet it takes the lease of an absent host, which may be a permanent member.
 */
const SHORTAGES = ['nothing', 'slice', 'free subnet', 'admission'] as const;
const NO_ROOM: readonly string[] = ['no-free-subnet', 'cluster-full'];

export function shortageOf(state: ClusterState, claim: Claim): (typeof SHORTAGES)[number] {
  if (ownLease(state, claim.nodeId) !== undefined) return 'nothing';
  const { state: after, result } = dryRun(state, claim);
  if (result.kind === 'refused') return NO_ROOM.includes(result.refusal.code) ? 'admission' : 'nothing';
  if (result.kind === 'acquired' && result.reusedFrom !== null) return 'free subnet';
  const slot = after?.slots.get(claim.nodeId) ?? 0;
  const networks = state.networks.filter((network) => !isRemoved(network));
  return networks.some(({ range }) => slot > hostCapacity(range)) ? 'slice' : 'nothing';
}

/** Whether the removal of an ephemeral host would give the new host something that it lacks. */
export function makesRoom(state: ClusterState, host: Member, claim: Claim): boolean {
  const before = SHORTAGES.indexOf(shortageOf(state, claim));
  return before > 0 && SHORTAGES.indexOf(shortageOf(without(state, host), claim)) < before;
}

/** The state as it would be after the removal of an ephemeral host. */
export function without(state: ClusterState, { nodeId, replicaId }: Member): ClusterState {
  return dryRun(state, { kind: 'ephemeral-expire', nodeId, replicaId }).state ?? state;
}

function dryRun(state: ClusterState, proposal: Proposal): ReturnType<typeof transition> {
  return transition(state, { ...proposal, time: state.time }, state.index);
}

/**
 * Adds advice to an error for lack of room: the voters that block removals, or else how many learners are disconnected.
 * The state machine cannot do that, because it knows of no sessions.
 */
export function withRoomAdvice(
  result: CommandResult,
  state: ClusterState,
  disconnected: readonly ReplicaId[],
  obstacle: Problem | null,
): CommandResult {
  if (result.kind !== 'refused' || !NO_ROOM.includes(result.refusal.code)) return result;
  if (obstacle !== null) return { kind: 'refused', refusal: withBlockingVoters(result.refusal, obstacle) };
  if (result.refusal.code !== 'no-free-subnet') return result;
  const members = disconnected.flatMap((id) => memberByReplica(state, id) ?? []);
  const count = members.filter(({ nodeId }) => ownLease(state, nodeId) !== undefined).length;
  if (count === 0) return result;
  const holders = count === 1 ? '1 learner with a subnet is' : `${count} learners with subnets are`;
  const text = `${result.refusal.text} ${holders} not responding.`;
  const fix =
    'On a voter, "tsflannel member prune --down-for 1h" lists the hosts that are gone, and asks before it frees their subnets. If a listed host will return, use "tsflannel member rm HOST --yes" for the others instead.';
  return { kind: 'refused', refusal: { ...result.refusal, text, fix } };
}
