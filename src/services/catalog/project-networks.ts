/** Tells on which networks and hosts a Compose project runs, for advice about its containers that are on no network of the cluster. Pure. */
import { groupBy } from '../../lib/group-by.ts';
import { cached } from '../../lib/immutable.ts';
import { NETWORK_NAME } from '../../runtime/names.ts';
import type { Catalog, CatalogHost } from './catalog.ts';

/** The names of the networks that the project of a local container uses on any host. */
export function projectNetworks(catalog: Catalog | undefined, container: string): readonly string[] {
  const project = projectOf(catalog, container);
  if (catalog === undefined || !project) return [];
  const relatives = catalog.hosts.flatMap(({ containers }) => byProject(containers).get(project) ?? []);
  const ids = new Set(relatives.map(({ network }) => network));
  const named = catalog.settings.networks.named.filter(({ id }) => ids.has(id)).map(({ name }) => name);
  return ids.has(undefined) ? [...named, NETWORK_NAME] : named;
}

/** Whether the project of a local container also runs on another host. */
export function projectSpansHosts(catalog: Catalog | undefined, container: string): boolean {
  const project = projectOf(catalog, container);
  if (catalog === undefined || !project) return false;
  return catalog.hosts.some(({ isOwn, containers }) => !isOwn && byProject(containers).has(project));
}

function projectOf(catalog: Catalog | undefined, container: string): string | null {
  return catalog?.local?.find(({ name }) => name === container)?.project ?? null;
}

const byProject = cached((containers: CatalogHost['containers']) =>
  groupBy(containers, ({ project }) => project),
);
