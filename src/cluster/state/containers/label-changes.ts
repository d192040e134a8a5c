/** The differences by which a host reports changes to the containers that it shares with proxies. Pure. */
import { groupBy } from '../../../lib/collections/group-by.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import { array, type ObjectOf, object } from '../../../lib/text/strict-json.ts';
import { networkId } from '../networks/named-network.ts';
import { digestOf } from './digest.ts';
import { containerId, type LabelGroup, labelGroups } from './shared-labels.ts';

export const LABEL_CHANGES = {
  /** The containers that are new or have changed. */
  groups: labelGroups,
  /** The containers that have left a network. */
  gone: array(object({ network: networkId, id: containerId })),
};
export type LabelChanges = ObjectOf<typeof LABEL_CHANGES>;

/** The key of a group: a digest of the network, labels and ports that its containers have in common. */
export const groupKey: (group: Omit<LabelGroup, 'containers'>) => string = cached(
  ({ network, labels, ports }) => digestOf({ network, labels, ports }),
);

/** For each container of a group, a digest of the container's own fields and the group's key. */
export const containerDigests: (group: LabelGroup) => readonly string[] = cached((group) =>
  group.containers.map((container) => digestOf([groupKey(group), container])),
);

/** The changes that lead from one list to another. The order of groups and containers does not count. */
export function labelChanges(before: readonly LabelGroup[], after: readonly LabelGroup[]): LabelChanges {
  const known = new Set(before.flatMap(containerDigests));
  const groups = after.flatMap((group) => {
    const digests = containerDigests(group);
    return withContainers(group, (_, place) => !known.has(digests[place] ?? ''));
  });
  const kept = new Set(after.flatMap(membersOf).map(memberKey));
  const gone = before.flatMap(membersOf).filter((member) => !kept.has(memberKey(member)));
  return { groups, gone };
}

export function hasLabelChanges({ groups, gone }: LabelChanges): boolean {
  return groups.length > 0 || gone.length > 0;
}

/**
 * Returns the groups with the changes applied. Groups that the changes do not touch remain the same objects.
 */
export function applyLabelChanges(
  before: readonly LabelGroup[],
  changes: LabelChanges,
): readonly LabelGroup[] {
  if (!hasLabelChanges(changes)) return before;
  const replaced = new Set([...changes.gone, ...changes.groups.flatMap(membersOf)].map(memberKey));
  const kept = before.flatMap((group) =>
    withContainers(group, ({ id }) => !replaced.has(memberKey({ network: group.network, id }))),
  );
  return [...groupBy([...kept, ...changes.groups], groupKey).values()].map((same) => {
    const [first] = same;
    return same.length === 1 ? first : { ...first, containers: same.flatMap(({ containers }) => containers) };
  });
}

/** The group with only the containers that pass a test, as a list of one; empty if no container passes. */
export function withContainers(
  group: LabelGroup,
  passes: (container: LabelGroup['containers'][number], place: number) => boolean,
): readonly LabelGroup[] {
  const containers = group.containers.filter(passes);
  if (containers.length === 0) return [];
  return [containers.length === group.containers.length ? group : { ...group, containers }];
}

type Member = LabelChanges['gone'][number];

function membersOf({ network, containers }: LabelGroup): readonly Member[] {
  return containers.map(({ id }) => ({ network, id }));
}

function memberKey({ network, id }: Member): string {
  return `${network} ${id}`;
}
