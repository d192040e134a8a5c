/**
 * The replicated state machine: commands in, results out, one immutable state. Deterministic: no clock, no random
 * source, no order of anything that the log does not fix. Refusals are results and change nothing. The one thing it
 * throws is UnknownCommandError, and the replica must stop on it: skipping what the others apply would part them.
 *
 * The state is in memory only. Each start makes it anew from the last snapshot and the log behind that, which is quick
 * because a large cluster has a few megabytes. So no state on the disk can contradict the log.
 */

import type { CommandEntry, StateMachine } from '../../raft/index.ts';
import { EXIT, refuse } from '../errors.ts';
import { type Command, decodeCommand, stampCommand } from './command.ts';
import { type CommandResult, refused } from './command-result.ts';
import * as configs from './config-commands.ts';
import { recordHistory } from './history.ts';
import { type ClusterTime, toClusterTime } from './lease.ts';
import * as leases from './lease-commands.ts';
import * as members from './member-commands.ts';
import { setNames } from './name-commands.ts';
import { type ClusterState, decodeState, encodeStateInPieces } from './state.ts';
import type { Outcome, Transition } from './transition.ts';

export class ClusterStateMachine implements StateMachine<CommandResult> {
  /** Snapshots are stable because the state is never changed in place. */
  readonly hasStableSnapshots = true;
  #state: ClusterState | null = null;

  /** The state; null before the bootstrap command or a snapshot. Replaced by every command, never changed in place. */
  get state(): ClusterState | null {
    return this.#state;
  }

  /** Applies a committed command. Throws UnknownCommandError for a payload this program does not know, and nothing else. */
  apply(entry: CommandEntry): CommandResult {
    const { state, result } = transition(this.#state, decodeCommand(entry.payload), entry.index);
    this.#state = state;
    return result;
  }

  snapshot(): Iterable<Uint8Array> {
    return encodeStateInPieces(this.#state);
  }

  restore(data: Uint8Array): void {
    this.#state = decodeState(data);
  }
}

/** One step of the machine. Time never goes back, whatever a new leader stamps. */
export function transition(before: ClusterState | null, command: Command, index: number): Transition {
  if (before === null)
    return command.kind === 'bootstrap' ? members.bootstrap(command, index) : notBootstrapped();
  const time: ClusterTime = toClusterTime(Math.max(before.time, command.time));
  const { state, result } = handle({ ...before, time, index }, stampCommand(command, time));
  const by = command.kind === 'set-config' ? (command.by ?? null) : null;
  return { state: recordHistory(before, state, by), result };
}

function handle(state: ClusterState, command: Command): Outcome {
  switch (command.kind) {
    case 'bootstrap':
      return members.bootstrapAgain(state, command);
    case 'join':
      return members.join(state, command);
    case 'rejoin':
      return members.rejoin(state, command);
    case 'member-role':
      return members.setRole(state, command);
    case 'member-update':
      return members.updateMember(state, command);
    case 'member-remove':
      return members.removeMember(state, command);
    case 'token-create':
      return members.createToken(state, command);
    case 'token-revoke':
      return members.revokeToken(state, command);
    case 'acquire':
      return leases.acquire(state, command);
    case 'renew':
      return leases.renew(state, command);
    case 'update-attributes':
      return leases.updateAttributes(state, command);
    case 'release':
      return leases.release(state, command);
    case 'reserve':
      return leases.reserve(state, command);
    case 'unreserve':
      return leases.unreserve(state, command);
    case 'mark-absent':
      return leases.markAbsent(state, command);
    case 'set-config':
      return configs.setConfig(state, command);
    case 'raise-level':
      return configs.raiseLevel(state, command);
    case 'set-ca':
      return members.setCa(state, command);
    case 'set-names':
      return setNames(state, command);
  }
}

function notBootstrapped(): Transition {
  const refusal = refuse(
    'not-initialised',
    EXIT.failed,
    'This cluster has no first entry yet.',
    'Wait for "tsflannel init" to finish, or repeat it.',
  );
  return { state: null, result: refused(refusal) };
}
