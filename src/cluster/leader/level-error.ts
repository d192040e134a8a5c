/** The error that names the hosts which keep a command from raising the cluster's feature level. Pure. */

import { hasRestrictions, newerRestriction, type Restrictions } from '../../config/restrictions.ts';
import { newestSetting } from '../../config/setting-levels.ts';
import { EXIT, shortList, type UserError, userError } from '../../lib/errors.ts';
import { commandVersion, FEATURE_LEVEL_MIN, type Proposal } from '../state/command.ts';

/**
 * A member that blocks a higher feature level: it is outdated, not responding, or both, if it was outdated
 * when it was last seen.
 */
export interface LevelObstacle {
  readonly name: string;
  readonly isOutdated: boolean;
  readonly isResponding: boolean;
}

/** The name of the feature, if a user's command asks for the proposal. Null for what agents propose by themselves. */
export function requestedFeature(proposal: Proposal): string | null {
  switch (proposal.kind) {
    case 'network-create':
      if (hasRestrictions(proposal)) return restrictedFeature(proposal);
      if (proposal.shareLabels) return '"--share-labels"';
      return proposal.hostAccess ? '"--host-access"' : '"network create"';
    case 'network-update':
      return hasRestrictions(proposal) ? restrictedFeature(proposal) : '"network update"';
    case 'member-drain':
      return '"member drain"';
    case 'token-create':
      return '"--ephemeral"';
    case 'port-add':
      return '"port add"';
    case 'release-address':
      return '"service rm"';
    case 'acquire':
      return proposal.slot === undefined ? null : 'Keeping the addresses in named networks';
    case 'join':
      return 'Joining from behind NAT';
    case 'set-config': {
      const { key, level } = newestSetting(proposal.config);
      return `"${level > FEATURE_LEVEL_MIN ? key : 'config set'}"`;
    }
    default:
      return null;
  }
}

function restrictedFeature(restrictions: Restrictions): string {
  return newerRestriction(restrictions) ?? 'A restricted network';
}

export function levelError(proposal: Proposal, obstacles: readonly LevelObstacle[]): UserError {
  const feature = requestedFeature(proposal) ?? proposal.kind;
  const level = `feature level ${commandVersion(proposal)}`;
  const outdated = listOf(obstacles.filter(({ isOutdated }) => isOutdated));
  const unknown = listOf(obstacles.filter(({ isOutdated }) => !isOutdated));
  const text = [
    outdated && `${feature} needs a newer version of tsflannel (${level}) on ${outdated}.`,
    unknown &&
      `${feature} needs ${level} on all hosts, and the leader cannot check the version on ${unknown}.`,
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
