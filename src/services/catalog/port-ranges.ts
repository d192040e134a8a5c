/** Removes port ranges from allow-from labels while the cluster's feature level does not support them. Pure. */

import type { ContainerIdentity } from '../../cluster/state/containers/identities.ts';
import { hasPortRange, PROJECTS_LEVEL } from '../../config/restrictions.ts';
import { cached, NONE } from '../../lib/collections/immutable.ts';

/**
 * The identities without the allow-from entries that feature level `level` does not support; the same array if it
 * supports them all. Leaving out an entry only ever permits less.
 */
export function identitiesAtLevel(
  identities: readonly ContainerIdentity[],
  level: number,
): readonly ContainerIdentity[] {
  return level >= PROJECTS_LEVEL || !identities.some(usesPortRange) ? identities : identities.map(atLevel9);
}

export function usesPortRange({ allowFrom = NONE }: ContainerIdentity): boolean {
  return allowFrom.some(hasPortRange);
}

const atLevel9 = cached((identity: ContainerIdentity): ContainerIdentity => {
  const { allowFrom } = identity;
  return allowFrom === undefined ? identity : { ...identity, allowFrom: entriesAtLevel(allowFrom, 9) };
});

/**
 * The allow-from entries that a feature level supports. An older host rejects a whole container list or report that
 * has a port range.
 */
export function entriesAtLevel(entries: readonly string[], level: number): readonly string[] {
  return level >= PROJECTS_LEVEL ? entries : entries.filter((entry) => !hasPortRange(entry));
}
