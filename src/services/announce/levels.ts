/** Reduces this host's container list to what agents of a given cluster feature level understand. Pure. */
import { EMPTY_LIST, type HostList, type HostNames } from '../../cluster/state/containers/host-list.ts';
import { withContainers } from '../../cluster/state/containers/label-changes.ts';
import { LEVEL_6_NAMES_MAX, type NamedContainer } from '../../cluster/state/containers/names.ts';
import type { LabelGroup } from '../../cluster/state/containers/shared-labels.ts';
import { CONTAINER_NAMES_MAX } from '../../config/limits.ts';
import { cached, NONE } from '../../lib/collections/immutable.ts';
import type { Catalog } from '../catalog/catalog.ts';
import { identitiesAtLevel } from '../catalog/port-ranges.ts';

/** This host's list as hosts of a feature level understand it; null before Docker has been read. */
export function listAtLevel(catalog: Catalog, level: number): HostList | null {
  const { own } = catalog;
  if (own === null) return null;
  const identities = identitiesAtLevel(own.identities, level);
  return { ...own, ...namesAtLevel(own, level), groups: groupsAtLevel(catalog, level), identities };
}

/**
 * This host's DNS names, reduced to what a feature level allows. Projects and health need level 7. Level 8 adds
 * services, and aliases that contain a dot.
 */
export function namesAtLevel(own: HostNames, level: number): HostNames {
  const isOverLimit = own.containers.length > CONTAINER_NAMES_MAX;
  const containers = isOverLimit ? own.containers.slice(0, CONTAINER_NAMES_MAX) : own.containers;
  if (level >= 8) return { containers, ownedNames: own.ownedNames };
  if (level === 7) return { containers: containers.map(atLevel7), ownedNames: own.ownedNames };
  return { containers: containers.map(atLevel6), ownedNames: NONE };
}

const atLevel7 = cached(({ service, aliases, ...others }: NamedContainer): NamedContainer => others);

const atLevel6 = cached(
  ({ names, addresses }: NamedContainer): NamedContainer => ({
    names: names.slice(0, LEVEL_6_NAMES_MAX),
    addresses,
  }),
);

/** The label groups that a feature level allows. Sidecars need level 9. */
export function groupsAtLevel(catalog: Catalog, level: number): readonly LabelGroup[] {
  const { groups } = catalog.own ?? EMPTY_LIST;
  const withheld = new Set(level >= 9 ? [] : sharedSidecars(catalog).map(({ id }) => id));
  if (withheld.size === 0) return groups;
  return groups.flatMap((group) => withContainers(group, ({ id }) => !withheld.has(id)));
}

export function sharedSidecars({ local, own }: Catalog): LabelGroup['containers'] {
  const sidecars = new Set(local?.filter(({ listing }) => listing.isSidecar).map(({ id }) => id));
  return own?.groups.flatMap(({ containers }) => containers.filter(({ id }) => sidecars.has(id))) ?? [];
}
