/** The error that names the hosts which keep a command from raising the cluster's feature level. Pure. */

import { EXIT, shortList, type UserError, userError } from '../../lib/errors.ts';
import { commandVersion, type Proposal } from '../state/command.ts';

/**
 * A member that blocks a higher feature level: it is outdated, not responding, or both, if it was outdated
 * when it was last seen.
 */
export interface LevelObstacle {
  readonly name: string;
  readonly isOutdated: boolean;
  readonly isResponding: boolean;
}

const USERS_COMMANDS: ReadonlySet<Proposal['kind']> = new Set([
  'join',
  'member-drain',
  'network-create',
  'network-update',
  'port-add',
  'release-address',
  'set-config',
  'token-create',
]);

/** Whether a user's command waits for the proposal. False for what agents propose by themselves. */
export function isUsersCommand({ kind }: Proposal): boolean {
  return USERS_COMMANDS.has(kind);
}

export function levelError(proposal: Proposal, obstacles: readonly LevelObstacle[]): UserError {
  const level = `feature level ${commandVersion(proposal)}`;
  const outdated = listOf(obstacles.filter(({ isOutdated }) => isOutdated));
  const unknown = listOf(obstacles.filter(({ isOutdated }) => !isOutdated));
  const text = [
    outdated && `This command needs a newer version of tsflannel (${level}) on ${outdated}.`,
    unknown &&
      `This command needs ${level} on all hosts, and the leader cannot check the version on ${unknown}.`,
  ];
  const fix = [
    outdated && 'Upgrade tsflannel there, then run the command again.',
    obstacles.some(({ isResponding }) => !isResponding) &&
      'Start the hosts that are not responding, or remove them with "tsflannel member rm HOST".',
  ];
  return userError(
    'feature-level',
    EXIT.usage,
    text.filter(Boolean).join(' '),
    fix.filter(Boolean).join(' '),
  );
}

function listOf(obstacles: readonly LevelObstacle[]): string {
  const names = obstacles.map(({ name, isResponding }) => (isResponding ? name : `${name} (not responding)`));
  return shortList(names.sort());
}
