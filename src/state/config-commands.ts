/** Applies the commands that change the configuration and the feature level. Pure. */
import { canonicalJson } from '../config/strict-json.ts';
import { EXIT, type Refusal, refuse, shortList } from '../errors.ts';
import type { RaiseLevelCommand, SetConfigCommand } from './command.ts';
import { refused } from './command-result.ts';
import type { Lease } from './lease.ts';
import { movedBy } from './lease-fit.ts';
import type { ClusterState } from './state.ts';
import { type Outcome, refuseWith } from './transition.ts';

/** Sets the configuration. Leases stay where they are. A host whose lease does not fit any more acquires another one. */
export function setConfig(state: ClusterState, command: SetConfigCommand): Outcome {
  const { config, expectedRevision, moveLeases } = command;
  if (canonicalJson(config) === canonicalJson(state.config))
    return { state, result: { kind: 'config-set', revision: state.configRevision } };
  if (expectedRevision !== state.configRevision)
    return refuseWith(
      state,
      'config-changed',
      EXIT.conflict,
      `The configuration has changed since: it is at revision ${state.configRevision}, not ${expectedRevision}.`,
      'Look at it with "tsflannel config get" and repeat the change.',
    );
  const moving = movedBy(config, state);
  if (moving.length > 0 && !moveLeases) return { state, result: refused(movesLeases(state, moving)) };
  const next = { ...state, config, configRevision: state.configRevision + 1 };
  return { state: next, result: { kind: 'config-set', revision: next.configRevision } };
}

/** Raises the feature level, which never falls. Repeating the command is no error. */
export function raiseLevel(state: ClusterState, command: RaiseLevelCommand): Outcome {
  const featureLevel = Math.max(state.featureLevel, command.featureLevel);
  return { state: { ...state, featureLevel }, result: { kind: 'level-raised', featureLevel } };
}

/** The refusal (exit 9) that names the hosts whose subnets would move. */
export function movesLeases({ members }: ClusterState, moving: readonly Lease[]): Refusal {
  const names = moving.map((lease) => members.get(lease.nodeId)?.name ?? lease.nodeId).sort();
  const shown = shortList(names, 10);
  return refuse(
    'config-moves-leases',
    EXIT.unsafe,
    `The new configuration would move the subnets of ${names.length === 1 ? '1 host' : `${names.length} hosts`}: ${shown}.`,
    'Repeat the command with --yes to move them.',
  );
}
