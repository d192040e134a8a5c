/** Announces the labels of this host's containers to the cluster, for reverse proxies to discover. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { Proposal } from '../../cluster/state/command.ts';
import { sizeOf } from '../../cluster/state/containers/digest.ts';
import { loggedList } from '../../cluster/state/containers/host-list.ts';
import { hasLabelChanges, labelChanges } from '../../cluster/state/containers/label-changes.ts';
import { allowedGroups, type LabelGroup } from '../../cluster/state/containers/shared-labels.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { messageOf } from '../../lib/errors.ts';
import type { Catalog } from '../catalog/catalog.ts';
import type { Omission } from '../catalog/local/shared-groups.ts';
import type { Announcement, Plan, Progress } from './announcer.ts';
import { groupsAtLevel, sharedSidecars } from './levels.ts';

/**
 * The size up to which the labels are rewritten whole instead of as changes. Changes need feature level 9, and raising
 * the level rules out a downgrade, which is not worth it for a small list.
 */
const SMALL_LIST_BYTES = 8 << 10;

export const LABEL_ANNOUNCEMENT: Announcement = { plan, problems };

function plan(nodeId: NodeId, catalog: Catalog, state: ClusterState): Plan {
  if (catalog.sharing === null) return { proposals: [], withheld: null };
  const logged = loggedList(state, nodeId).groups;
  const change = changeLabels(nodeId, state, catalog.sharing.groups);
  if (change === null) return { proposals: [], withheld: null };
  if (state.featureLevel >= 9) return { proposals: [change], withheld: null };

  const groups = allowedGroups(state, nodeId, groupsAtLevel(catalog, state.featureLevel));
  const isOutdated = hasLabelChanges(labelChanges(logged, groups));
  const needsLevel9 = sharedSidecars(catalog).length > 0 || sizeOf(groups) > SMALL_LIST_BYTES;
  return {
    proposals: isOutdated ? [{ kind: 'set-labels', nodeId, groups }] : [],
    withheld: needsLevel9 ? change : null,
  };
}

/**
 * The proposal that updates this host's labels in the log, limited to what the log would accept; null if there is
 * nothing to change.
 */
function changeLabels(nodeId: NodeId, state: ClusterState, own: readonly LabelGroup[]): Proposal | null {
  const { groups, gone } = labelChanges(loggedList(state, nodeId).groups, own);
  const changes = { groups: allowedGroups(state, nodeId, groups), gone };
  return hasLabelChanges(changes) ? { kind: 'change-labels', nodeId, ...changes } : null;
}

function problems(catalog: Catalog, { error, isWithholding }: Progress): readonly Problem[] {
  const withheld = isWithholding ? sharedSidecars(catalog) : [];
  const omissions = [
    ...(catalog.sharing?.leftOut ?? []),
    ...withheld.map(({ name }): Omission => ({ name, cause: 'older-hosts' })),
  ];
  // List hidden containers last, because the user probably hid them on purpose.
  omissions.sort((a, b) => Number(a.cause === 'hidden') - Number(b.cause === 'hidden'));
  const found = [...groupBy(omissions, ({ cause }) => cause)].map(([cause, cases]) =>
    problem('labels-not-shared', { cause, containers: [...new Set(cases.map(({ name }) => name))] }),
  );
  if (error !== null) found.push(problem('labels-not-stored', { reason: messageOf(error) }));
  return found;
}
