/**
 * Proposes changes to the cluster state so that it lists this host's containers as access policies see them: name,
 * project, service and allow-from entries. Entries with a port range are left out until all hosts support them. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { Proposal } from '../../cluster/state/command.ts';
import { loggedList } from '../../cluster/state/containers/host-list.ts';
import {
  allowedIdentities,
  type ContainerIdentity,
  hasIdentityChanges,
  identityChanges,
} from '../../cluster/state/containers/identities.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { messageOf } from '../../lib/errors.ts';
import type { Catalog } from '../catalog/catalog.ts';
import { identitiesAtLevel, usesPortRange } from '../catalog/port-ranges.ts';
import type { Announcement, Plan, Progress } from './announcer.ts';

export const IDENTITY_ANNOUNCEMENT: Announcement = { plan, problems };

function plan(nodeId: NodeId, { own }: Catalog, state: ClusterState): Plan {
  if (own === null) return { proposals: [], withheld: null };
  const logged = loggedList(state, nodeId).identities;
  const changeTo = (identities: readonly ContainerIdentity[]): Proposal | null => {
    const changes = identityChanges(logged, identities);
    return hasIdentityChanges(changes) ? { kind: 'change-identities', nodeId, ...changes } : null;
  };
  const wanted = allowedIdentities(state, nodeId, own.identities);
  const understood = identitiesAtLevel(wanted, state.featureLevel);
  const change = changeTo(understood);
  return {
    proposals: change === null ? [] : [change],
    withheld: understood === wanted ? null : changeTo(wanted),
  };
}

function problems({ own }: Catalog, { error, isWithholding }: Progress): readonly Problem[] {
  const found = error === null ? [] : [problem('identities-not-stored', { reason: messageOf(error) })];
  const containers = [...new Set(own?.identities.filter(usesPortRange).map(({ name }) => name))];
  if (isWithholding && containers.length > 0) found.push(problem('port-ranges-withheld', { containers }));
  return found;
}
