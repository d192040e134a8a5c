/**
 * The replicated state machine: it applies commands to one immutable state and returns their results. It is
 * deterministic: it uses no clock, no randomness, and no order that the log does not fix. A refusal is a result and
 * changes nothing. A replica has to stop on UnknownCommandError, or its state would differ from the others.
 *
 * The state is kept in memory only. Each start rebuilds it from the last snapshot and the log after that, which is
 * quick because even a large cluster's state is only a few megabytes. So no stored state can contradict the log.
 */

import type { CommandEntry, StateMachine } from '../../../raft/index.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { AppliedCommands } from './applied-commands.ts';
import { type Command, type CommandResult, decodeCommand } from './command.ts';
import * as configs from './config-commands.ts';
import { recordHistory } from './history.ts';
import { toClusterTime } from './leases/lease.ts';
import * as leases from './leases/lease-commands.ts';
import { expireEphemeral, updateEphemeral } from './members/ephemeral-commands.ts';
import * as members from './members/member-commands.ts';
import * as networks from './networks/network-commands.ts';
import { assignAddresses, releaseAddress, updateServices } from './networks/service-addresses.ts';
import { addPorts, removePorts, setPublications } from './ports/port-commands.ts';
import { type ClusterState, decodeState, encodeStateInPieces, type Outcome } from './state.ts';

export class ClusterStateMachine implements StateMachine<CommandResult> {
  /** Tells Raft that later commands cannot alter a snapshot that is being read: the state is never changed in place. */
  readonly hasStableSnapshots = true;
  /** Called before a snapshot replaces a state. Throws to reject the snapshot. */
  beforeRestore: ((current: ClusterState, received: ClusterState) => void) | null = null;
  readonly appliedCommands: AppliedCommands;
  #state: ClusterState | null = null;

  constructor(appliedCommands: AppliedCommands = new AppliedCommands()) {
    this.appliedCommands = appliedCommands;
  }

  /** The state; null before the bootstrap command or a snapshot. Replaced by every command, never changed in place. */
  get state(): ClusterState | null {
    return this.#state;
  }

  /**
   * Applies a committed command. Throws UnknownCommandError for a payload this program does not know, and nothing else.
   */
  apply(entry: CommandEntry): CommandResult {
    const { state, result } = transition(this.#state, decodeCommand(entry.payload), entry.index);
    if (state !== null && this.#state === null) this.appliedCommands.resumeAt(state);
    else if (state !== null) this.appliedCommands.add(state);
    this.#state = state;
    return result;
  }

  snapshot(): Iterable<Uint8Array> {
    return encodeStateInPieces(this.#state);
  }

  restore(data: Uint8Array): void {
    const received = decodeState(data);
    if (this.#state !== null && received !== null) this.beforeRestore?.(this.#state, received);
    if (received !== null) this.appliedCommands.resumeAt(received);
    this.#state = received;
  }
}

/**
 * Applies one command to a state, which is null before the bootstrap. The state's time never goes back, even if the
 * command has an earlier timestamp.
 */
export function transition(
  before: ClusterState | null,
  command: Command,
  index: number,
): { readonly state: ClusterState | null; readonly result: CommandResult } {
  if (before === null) {
    const outcome = command.kind === 'bootstrap' ? members.bootstrap(command, index) : notBootstrapped();
    return 'code' in outcome ? { state: null, result: { kind: 'refused', refusal: outcome } } : outcome;
  }
  const time = toClusterTime(Math.max(before.time, command.time));
  const state = { ...before, time, index };
  const outcome = handle(state, { ...command, time });
  if ('code' in outcome) return { state, result: { kind: 'refused', refusal: outcome } };
  const by = command.kind === 'set-config' ? (command.by ?? null) : null;
  const after = networks.pruneLists(before, networks.updateSlots(before, outcome.state));
  return { state: recordHistory(before, updateServices(before, after), by), result: outcome.result };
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
    case 'member-drain':
      return members.setDrained(state, command);
    case 'member-update':
      return members.updateMember(state, command);
    case 'member-remove':
      return members.removeMember(state, command);
    case 'ephemeral-update':
      return updateEphemeral(state, command);
    case 'ephemeral-expire':
      return expireEphemeral(state, command);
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
      return members.setNames(state, command);
    case 'set-labels':
      return networks.setLabels(state, command);
    case 'change-labels':
      return networks.changeLabels(state, command);
    case 'change-identities':
      return networks.changeIdentities(state, command);
    case 'assign-addresses':
      return {
        state: { ...state, serviceAddresses: assignAddresses(state, command.services) },
        result: { kind: 'addresses-assigned' },
      };
    case 'release-address':
      return releaseAddress(state, command);
    case 'network-create':
      return networks.createNetwork(state, command);
    case 'network-update':
      return networks.updateNetwork(state, command);
    case 'network-remove':
      return networks.removeNetwork(state, command);
    case 'network-confirm-removal':
      return networks.confirmRemoval(state, command);
    case 'port-add':
      return addPorts(state, command);
    case 'port-remove':
      return removePorts(state, command);
    case 'set-publications':
      return setPublications(state, command);
  }
}

function notBootstrapped(): UserError {
  return userError(
    'not-initialised',
    EXIT.failed,
    'This cluster is not initialised yet.',
    'Wait for "tsflannel init" to finish, or run it again.',
  );
}
