/** Chooses the containers of the catalog that proxies see, each with an id of its own. Pure. */
import { hash } from 'node:crypto';
import type { LabelGroup, SharedContainer } from '../../cluster/state/containers/shared-labels.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { CatalogHost } from '../catalog/catalog.ts';
import { hiddenFromProxies } from '../catalog/draining.ts';
import { isRunning } from '../catalog/liveness/liveness.ts';
import { type Container, containersOf } from './documents.ts';

export interface VisibleContainers {
  readonly containers: readonly Container[];
  /** For each container id that Docker has assigned, the host whose container is listed under that id. */
  readonly idOwners: ReadonlyMap<string, NodeId>;
}

/**
 * The containers that proxies see. Cloned machines have containers with the same id, and a host could copy another
 * host's container id on purpose. The id then stays with the host that had it first, and the other container is listed
 * under a new id.
 */
export function visibleContainers(
  hosts: readonly CatalogHost[],
  previous?: VisibleContainers,
): VisibleContainers {
  const idOwners = chooseIdOwners(hosts, previous);
  const hidden = hiddenFromProxies(hosts);
  const containers: Container[] = [];
  for (const { nodeId, memberName, groups, liveness } of hosts) {
    if (!isRunning(liveness)) continue;
    for (const container of groups.flatMap((group) => expand(without(hidden, group), memberName))) {
      const ownsId = idOwners.get(container.id) === nodeId;
      containers.push(ownsId ? container : { ...container, id: freeId(nodeId, container.id, idOwners) });
    }
  }
  return { containers, idOwners };
}

function without(hidden: ReadonlySet<SharedContainer>, group: LabelGroup): LabelGroup {
  const containers = group.containers.filter((container) => !hidden.has(container));
  return containers.length === group.containers.length ? group : { ...group, containers };
}

/**
 * Chooses the host that keeps each container id. This host's own containers come first, because its Docker
 * vouches for them.
 */
function chooseIdOwners(
  hosts: readonly CatalogHost[],
  previous?: VisibleContainers,
): VisibleContainers['idOwners'] {
  const owners = new Map<string, NodeId>();
  for (const { nodeId, isOwn, groups } of hosts.toSorted((a, b) => Number(a.isOwn) - Number(b.isOwn))) {
    for (const { id } of groups.flatMap(({ containers }) => containers)) {
      if (isOwn || !owners.has(id) || previous?.idOwners.get(id) === nodeId) owners.set(id, nodeId);
    }
  }
  return owners;
}

function freeId(host: NodeId, id: string, taken: VisibleContainers['idOwners']): string {
  let free = id;
  while (taken.has(free)) free = hash('sha256', `${host} ${free}`);
  return free;
}

const expanded = new WeakMap<
  LabelGroup,
  { readonly host: string; readonly containers: readonly Container[] }
>();

/**
 * The containers of a group. An unchanged group returns the same objects, so that the discovery sockets can skip the
 * deep comparison when they look for changes.
 */
function expand(group: LabelGroup, host: string): readonly Container[] {
  const known = expanded.get(group);
  if (known?.host === host) return known.containers;
  const containers = containersOf([group], host);
  expanded.set(group, { host, containers });
  return containers;
}
