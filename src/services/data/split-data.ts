/** Finds the volumes and directories of a Compose project that containers can write to on several hosts. Pure. */
import { hash } from 'node:crypto';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { DATA_MOUNTS_MAX } from '../../config/limits.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { cached, NONE } from '../../lib/collections/immutable.ts';
import { shortList } from '../../lib/errors.ts';
import type { Catalog, CatalogHost } from '../catalog/catalog.ts';
import { projectOfContainer } from '../catalog/local/compose.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import type { LocalData } from './local-data.ts';
import {
  identifiersOf,
  type SecondCopy,
  type ServiceState,
  secondCopies,
  serviceStates,
} from './misplaced.ts';
import type { UnplacedContainer } from './missed-placement.ts';

type Containers = Pick<Catalog, 'local' | 'hosts'>;

/** A running local container on a network of the cluster, with its data. */
interface Writer extends NonNullable<LocalContainer['data']> {
  readonly id: string;
  readonly project: string;
  /** The ids of its networks, and of the networks of all local containers of its project. Undefined is the shared network. */
  readonly networks: readonly (string | undefined)[];
  readonly projectNetworks: ReadonlySet<string | undefined>;
}

/** What this host tells others about the data that it writes: only digests, so that learners do not see the paths. */
export function dataDigests(local: readonly LocalContainer[], { projects }: LocalData): readonly string[] {
  const states = projects.flatMap((each) =>
    serviceStates(each).map(([state, service]) => stateDigest(each.project, state, service)),
  );
  return [...new Set([...mountDigests(local), ...states])].slice(0, DATA_MOUNTS_MAX);
}

const mountDigests = cached((local: readonly LocalContainer[]): readonly string[] =>
  writersAmong(local).flatMap(({ project, mounts }) => mounts.map((mount) => digestOf(project, mount))),
);

/** The digest that reports the state of a service. It matches no mount's digest. */
export function stateDigest(project: string, state: ServiceState, service: string): string {
  return digestOf(project, `${state}:${service}`);
}

/**
 * The other live hosts that share a project with this host: either a project that `spread` has placed, or one that
 * writes data on this host.
 */
export function partnerHosts({ local, hosts }: Containers, { projects }: LocalData): readonly CatalogHost[] {
  const writers = writersAmong(local ?? NONE);
  const active = projects.filter(({ running, misplaced }) => running.length + misplaced.length > 0);
  const named = new Set(active.flatMap(({ record }) => record.hosts));
  return hosts
    .filter(isOtherLiveHost)
    .filter((host) => named.has(host.memberName) || writers.some((writer) => isPartner(host, writer)));
}

/**
 * The problems for data that is written on several hosts. `digestsOn` gives the `dataDigests` of another
 * host, as far as they are known.
 */
export function splitDataProblems(
  { local, hosts }: Containers,
  { projects, exempt }: LocalData,
  digestsOn: (host: NodeId) => readonly string[],
  unplaced: readonly UnplacedContainer[] = NONE,
): readonly Problem[] {
  const copies = allSecondCopies(hosts, projects, digestsOn);
  const services = new Set(copies.filter(({ runsTwice }) => !runsTwice).map(copyText));
  for (const writer of writersAmong(local ?? NONE)) {
    const { id, service, project } = writer;
    const mounts = writer.mounts.filter((mount) => !exempt.get(id)?.includes(mount));
    const isReported = copies.some((copy) => copy.project === project && copy.service === service);
    if (mounts.length === 0 || isReported) continue;
    const partners = hosts.filter((host) => isPartner(host, writer));
    const report = (subject: string, others: readonly CatalogHost[]): void => {
      const names = others.map(({ memberName }) => memberName);
      if (names.length > 0) services.add(`${subject} of project ${project} (also on ${shortList(names, 5)})`);
    };
    // Detect a second copy of the service by its DNS names, which also works for a host whose agent reports no digests.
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
  const errors = runningCopyProblems(copies, unplaced);
  if (services.size === 0) return errors;
  return [
    ...errors,
    problem('service-data-split', { services: [...services], runsTwice: false, containers: [] }),
  ];
}

function runningCopyProblems(
  copies: readonly SecondCopy[],
  unplaced: readonly UnplacedContainer[],
): readonly Problem[] {
  const running = copies.filter(({ runsTwice }) => runsTwice);
  if (running.length === 0) return [];
  const services = [...new Set(running.map(copyText))];
  const projects = new Set(running.map(({ project }) => project));
  const containers = unplaced.filter(({ project }) => projects.has(project)).map(({ name }) => name);
  return [problem('service-data-split', { services, runsTwice: true, containers })];
}

export function allSecondCopies(
  hosts: readonly CatalogHost[],
  projects: LocalData['projects'],
  digestsOn: (host: NodeId) => readonly string[],
): readonly SecondCopy[] {
  return projects.flatMap((each) =>
    secondCopies(each, (state, service) => {
      const digests = identifiersOf(each.record, service).map((identifier) =>
        stateDigest(each.project, state, identifier),
      );
      const reporting = hosts.filter(
        (host) => isOtherLiveHost(host) && digests.some((digest) => digestsOn(host.nodeId).includes(digest)),
      );
      return reporting.map(({ memberName }) => memberName);
    }),
  );
}

function copyText({ project, service, alsoOn, placedOn }: SecondCopy): string {
  const others = alsoOn.length > 0 ? `also on ${shortList(alsoOn, 5)}` : 'runs here';
  return `${service} of project ${project} (${others}; spread placed it on ${shortList(placedOn, 5)})`;
}

function isOtherLiveHost({ isOwn, liveness }: CatalogHost): boolean {
  return !isOwn && liveness !== 'lost';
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
        writers.push({ ...container.data, id: container.id, project, networks, projectNetworks });
    }
  }
  return writers;
});

function networksOf({ isOnNetwork, networks }: LocalContainer): Writer['networks'] {
  return isOnNetwork ? [undefined, ...networks] : networks;
}

const byProject = cached((containers: CatalogHost['containers']) => groupBy(containers, projectOfContainer));

/**
 * Whether another host runs a part of the writer's project. Projects with the same name and no common network
 * are different applications.
 */
function isPartner(host: CatalogHost, { project, projectNetworks }: Writer): boolean {
  if (!isOtherLiveHost(host)) return false;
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

/**
 * A mount with its parents, such as `./data/db` and `./data`. The project's directory is left out as a
 * parent, because services mount it for their code.
 */
function withParents(mount: string): readonly string[] {
  const parent = mount.slice(0, Math.max(0, mount.lastIndexOf('/')));
  return parent.includes('/') ? [mount, ...withParents(parent)] : [mount];
}

function digestOf(project: string, mount: string): string {
  return hash('sha256', `${project} ${mount}`).slice(0, 16);
}
