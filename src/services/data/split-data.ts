/** Finds the volumes and directories of a Compose project that containers can write to on several hosts. Pure. */
import { createHash } from 'node:crypto';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { DATA_MOUNTS_MAX } from '../../config/limits.ts';
import { shortList } from '../../lib/errors.ts';
import { groupBy } from '../../lib/group-by.ts';
import { cached, NONE } from '../../lib/immutable.ts';
import type { Catalog, CatalogHost } from '../catalog/catalog.ts';
import { projectOfContainer } from '../catalog/local/compose.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';

type Containers = Pick<Catalog, 'local' | 'hosts'>;

/** A running local container on a network of the cluster, with its data. */
interface Writer extends NonNullable<LocalContainer['data']> {
  readonly project: string;
  /** The ids of its networks, and of the networks of all local containers of its project. Undefined is the shared network. */
  readonly networks: readonly (string | undefined)[];
  readonly projectNetworks: ReadonlySet<string | undefined>;
}

/** What this host tells other hosts about the data that it writes. Digests keep the paths from learners. */
export const dataDigests: (local: readonly LocalContainer[]) => readonly string[] = cached((local) => {
  const digests = writersAmong(local).flatMap(({ project, mounts }) =>
    mounts.map((mount) => digestOf(project, mount)),
  );
  return [...new Set(digests)].slice(0, DATA_MOUNTS_MAX);
});

/** The other hosts that run a part of a project which has data on this host. */
export function partnerHosts({ local, hosts }: Containers): readonly CatalogHost[] {
  const writers = writersAmong(local ?? NONE);
  return hosts.filter((host) => writers.some((writer) => isPartner(host, writer)));
}

/** `digestsOn` gives the `dataDigests` of another host, as far as they are known. */
export function splitDataProblems(
  { local, hosts }: Containers,
  digestsOn: (host: NodeId) => readonly string[],
): readonly Problem[] {
  const services = new Set<string>();
  for (const writer of writersAmong(local ?? NONE)) {
    const { service, project, mounts } = writer;
    const partners = hosts.filter((host) => isPartner(host, writer));
    const report = (subject: string, others: readonly CatalogHost[]): void => {
      const names = others.map(({ memberName }) => memberName);
      if (names.length > 0) services.add(`${subject} of project ${project} (also on ${shortList(names, 5)})`);
    };
    // A second copy of the service shows in the names, also for a host whose agent reports no digests.
    const withCopy = new Set(partners.filter((host) => runsCopy(host, writer)));
    report(service, [...withCopy]);
    for (const mount of mounts) {
      const digests = withParents(mount).map((each) => digestOf(project, each));
      const writes = ({ nodeId }: CatalogHost): boolean =>
        digests.some((each) => digestsOn(nodeId).includes(each));
      report(
        `"${mount}" in ${service}`,
        partners.filter((host) => !withCopy.has(host) && writes(host)),
      );
    }
  }
  return services.size === 0 ? [] : [problem('service-data-split', { services: [...services] })];
}

const writersAmong = cached((local: readonly LocalContainer[]): readonly Writer[] => {
  const writers: Writer[] = [];
  const running = local.filter(({ isRunning }) => isRunning);
  for (const [project, containers] of groupBy(running, (each) => each.project)) {
    if (project === null) continue;
    const projectNetworks = new Set(containers.flatMap(networksOf));
    for (const container of containers) {
      const networks = networksOf(container);
      if (container.data && networks.length > 0)
        writers.push({ ...container.data, project, networks, projectNetworks });
    }
  }
  return writers;
});

function networksOf({ isOnNetwork, networks }: LocalContainer): Writer['networks'] {
  return isOnNetwork ? [undefined, ...networks] : networks;
}

const byProject = cached((containers: CatalogHost['containers']) => groupBy(containers, projectOfContainer));

/** Projects with the same name and no common network are different applications. */
function isPartner(host: CatalogHost, { project, projectNetworks }: Writer): boolean {
  if (host.isOwn || host.liveness === 'lost') return false;
  const containers = byProject(host.containers).get(project) ?? NONE;
  return containers.some(({ network }) => projectNetworks.has(network));
}

function runsCopy(host: CatalogHost, { project, service, networks }: Writer): boolean {
  const containers = byProject(host.containers).get(project) ?? NONE;
  return containers.some(
    ({ names, aliases = [], network }) =>
      networks.includes(network) && [...names, ...aliases].includes(service.toLowerCase()),
  );
}

/** `./data/db` and `./data`. The project's directory is left out as a parent, because services mount it for their code. */
function withParents(mount: string): readonly string[] {
  const parent = mount.slice(0, Math.max(0, mount.lastIndexOf('/')));
  return parent.includes('/') ? [mount, ...withParents(parent)] : [mount];
}

function digestOf(project: string, mount: string): string {
  return createHash('sha256').update(`${project} ${mount}`).digest('hex').slice(0, 16);
}
