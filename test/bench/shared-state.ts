/**
 * Lets all replicas of a process share their replicated state, which is immutable and the same for all. Otherwise a hundred
 * copies would take the memory and CPU time that the measured agents need.
 */
import { createHash } from 'node:crypto';
import type { CommandEntry } from '../../raft/index.ts';
import { type CommandResult, decodeCommand } from '../../src/cluster/state/command.ts';
import { type ClusterState, decodeState, encodeStateInPieces } from '../../src/cluster/state/state.ts';
import { ClusterStateMachine, transition } from '../../src/cluster/state/state-machine.ts';

const states = new WeakMap<ClusterStateMachine, ClusterState | null>();
const snapshotsByDigest = new Map<string, ClusterState | null>();
/** What the next committed command makes of a state. */
const successors = new WeakMap<ClusterState, ReturnType<typeof transition>>();

/** Replaces the methods of every state machine in this process. Its replicas must be learners that start from a snapshot. */
export function shareState(): void {
  Object.defineProperty(ClusterStateMachine.prototype, 'state', { get: stateOf });
  Object.assign(ClusterStateMachine.prototype, { apply, restore, snapshot });
}

function stateOf(this: ClusterStateMachine): ClusterState | null {
  return states.get(this) ?? null;
}

function apply(this: ClusterStateMachine, { payload, index }: CommandEntry): CommandResult {
  const before = this.state;
  if (before === null) throw new Error('a replica with a shared state must start from a snapshot');
  const after = successors.get(before) ?? transition(before, decodeCommand(payload), index);
  successors.set(before, after);
  states.set(this, after.state);
  return after.result;
}

function restore(this: ClusterStateMachine, data: Uint8Array): void {
  const digest = createHash('sha256').update(data).digest('hex');
  const state = snapshotsByDigest.get(digest) ?? decodeState(data);
  snapshotsByDigest.set(digest, state);
  states.set(this, state);
}

function snapshot(this: ClusterStateMachine): Iterable<Uint8Array> {
  return encodeStateInPieces(this.state);
}
