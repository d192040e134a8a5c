/** Announces the names of this host's containers, and requests addresses for their services. Pure. */

import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { Proposal } from '../../cluster/state/command.ts';
import { type HostNames, loggedList, nameChanges } from '../../cluster/state/containers/host-list.ts';
import { LEVEL_6_NAMES_MAX, type NamedContainer } from '../../cluster/state/containers/names.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { ServiceId } from '../../cluster/state/networks/service-addresses.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { errorFacts, TsflannelError } from '../../lib/errors.ts';
import type { Catalog } from '../catalog/catalog.ts';
import { addressRequests } from './address-requests.ts';
import type { Announcement, Plan, Progress } from './announcer.ts';
import { namesAtLevel } from './levels.ts';
import { mistakeProblems } from './mistake-problems.ts';
import { labelProblems } from './service-label-problems.ts';

export const NAME_ANNOUNCEMENT: Announcement = { plan, problems };

/** Whether a local service of this name has no address yet, and would get one. */
export function lacksAddress(catalog: Catalog, state: ClusterState, name: string): boolean {
  const isLocal = catalog.local?.some(({ service }) => service === name) === true;
  return isLocal && requestsOf(catalog, state).some((each) => each.name === name);
}

function plan(nodeId: NodeId, catalog: Catalog, state: ClusterState): Plan {
  const { own } = catalog;
  if (own === null) return { proposals: [], withheld: null };
  const level = state.featureLevel;
  const services = requestsOf(catalog, state);
  const request: Proposal | null =
    services.length > 0 ? { kind: 'assign-addresses', nodeId, services } : null;
  const names = setNames(nodeId, state, namesAtLevel(own, level));
  const proposals = [level >= 8 ? request : null, names].filter((each) => each !== null);
  if (level >= 8) return { proposals, withheld: null };
  const higherLevel = nextLevelFor(own, level);
  const withheld = higherLevel === null ? request : setNames(nodeId, state, namesAtLevel(own, higherLevel));
  return { proposals, withheld };
}

function problems(catalog: Catalog, { error, isWithholding }: Progress): readonly Problem[] {
  const { local, settings, services, hosts } = catalog;
  const { hasDns, networks } = settings;
  const found: Problem[] = [];
  const cause = error instanceof TsflannelError && error.refusal.code === 'no-quorum' ? 'no-quorum' : 'error';
  if (error !== null) found.push(problem('names-not-shared', { cause, ...errorFacts(error) }));
  found.push(
    ...labelProblems(local ?? [], {
      services,
      hosts,
      networks: networks.named,
      isWithheld: isWithholding,
      hasDns,
    }),
    ...mistakeProblems(catalog),
  );
  if (hasDns && isWithholding) found.push(problem('names-not-shared', { cause: 'older-hosts' }));
  return found;
}

/** The proposal that brings this host's names in the Raft log up to date; null if they already are. */
function setNames(nodeId: NodeId, state: ClusterState, own: HostNames): Proposal | null {
  const changes = nameChanges(loggedList(state, nodeId), own);
  const isEmpty = changes.containers.length === 0 && changes.gone.length === 0 && !changes.services;
  return isEmpty ? null : { kind: 'set-names', nodeId, ...changes };
}

/** For a cluster below feature level 8, the next level that would allow more of these names; null if none would. */
function nextLevelFor({ containers, ownedNames }: HostNames, level: number): 7 | 8 | null {
  const needsLevel7 = ({ names, project, healthy }: NamedContainer): boolean =>
    Boolean(project) || healthy === false || names.length > LEVEL_6_NAMES_MAX;
  if (level < 7 && (ownedNames.length > 0 || containers.some(needsLevel7))) return 7;
  return containers.some(({ service, aliases }) => service ?? aliases) ? 8 : null;
}

function requestsOf({ local, settings, hosts }: Catalog, state: ClusterState): readonly ServiceId[] {
  return settings.hasDns ? addressRequests(local ?? [], state, hosts) : [];
}
