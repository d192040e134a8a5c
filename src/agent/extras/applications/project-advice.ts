/**
 * Advice for `status` about a local container that is on no network of the cluster: whether its Compose project needs
 * it on another host, and the fix that `tsflannel why` would suggest. Queries no host.
 */
import type { Container } from '../../../api/applications.ts';
import type { HostContainer } from '../../../cluster/rpc/queries/reports.ts';
import { outsideCluster } from '../../../diagnose/connections/separation.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import type { ProjectAdvice } from '../../../runtime/networks/problems.ts';
import type { Catalog, CatalogHost } from '../../../services/catalog/catalog.ts';
import { announcedContainers } from './container-list.ts';
import { lastKnownContainers } from './last-list.ts';
import type { LastListKeeper } from './last-list-keeper.ts';

/** Creates the advice for this host's containers. `own` lists them all, stopped ones too. */
export function projectAdvice(
  catalog: Catalog,
  own: readonly HostContainer[],
  lastLists: Pick<LastListKeeper, 'get'>,
): ProjectAdvice {
  const byName = new Map(own.map((container) => [container.name, container]));
  const connected = new Set(
    own.filter(({ networks }) => networks.some(({ kind }) => kind !== 'local')).map(({ project }) => project),
  );
  // Add the host's last known list, because the catalog lacks stopped containers and those hidden from DNS.
  const lastKnownOn = ({ nodeId, containers }: CatalogHost): readonly HostContainer[] => {
    const announced = announcedContainers(containers, catalog.settings.networks.named);
    const known = lastKnownContainers(lastLists.get(nodeId)?.containers ?? [], announced);
    return known.filter(({ removed }) => !removed);
  };
  return {
    splitOf(name) {
      const { project = null, service = null } = byName.get(name) ?? {};
      // If one local container of the project is on a cluster network, the others may be private on purpose.
      if (project === null || service === null || connected.has(project)) return null;
      const host = catalog.hosts.find((each) => !each.isOwn && lacksService(each, project, service));
      return host === undefined ? null : { project, host: host.memberName };
    },
    stepsFor(name) {
      const all = catalog.hosts.flatMap((host) => onHost(host, host.isOwn ? own : lastKnownOn(host)));
      const ownId = catalog.hosts.find(({ isOwn }) => isOwn)?.nodeId;
      const container = all.find((each) => each.node.id === ownId && each.name === name);
      return container === undefined ? null : outsideCluster(container, [], all).fix;
    },
  };
}

/** Whether a host runs a project on a network of the cluster, but has no container of its own for one service. */
function lacksService({ containers }: CatalogHost, project: string, service: string): boolean {
  const relatives = byProject(containers).get(project) ?? [];
  return relatives.length > 0 && !relatives.some(({ names }) => names.includes(service.toLowerCase()));
}

function onHost(
  { nodeId, memberName }: CatalogHost,
  containers: readonly HostContainer[],
): readonly Container[] {
  return containers.map((container) => ({
    ...container,
    node: { id: nodeId, name: memberName },
    stale: false,
  }));
}

const byProject = cached((containers: CatalogHost['containers']) =>
  groupBy(containers, ({ project }) => project),
);
