/** Removes port ranges from allow-from labels while the cluster's feature level does not support them. Pure. */

import type { ContainerIdentity } from '../../cluster/state/containers/identities.ts';
import { hasPortRange, PROJECTS_LEVEL } from '../../config/restrictions.ts';
import { cached, NONE } from '../../lib/collections/immutable.ts';

/**
 * The identities without the entries that a feature level lacks; the same list if it allows all. Leaving out
 * an entry only ever permits less.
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
 * The entries that a feature level allows. An older host rejects a whole list or report that has a port
 * range.
 */
export function entriesAtLevel(entries: readonly string[], level: number): readonly string[] {
  return level >= PROJECTS_LEVEL ? entries : entries.filter((entry) => !hasPortRange(entry));
}
