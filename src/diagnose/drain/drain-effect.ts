/**
 * Computes which names, services and proxy routes are lost with a drained host. For each of its running containers,
 * it checks whether DNS, service addresses and proxies have a replica to use instead, by the rules in
 * services/catalog/draining.ts. Pure.
 */
import type { Container, ContainerNetwork } from '../../api/applications.ts';
import { addressesOf } from '../../api/connections.ts';
import type { MissingPart } from '../../api/drain.ts';
import { isShortId, type NamedContainer } from '../../cluster/state/containers/names.ts';
import type { LabelGroup, SharedContainer } from '../../cluster/state/containers/shared-labels.ts';
import type { NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { grantText } from '../../config/restrictions.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { CatalogHost } from '../../services/catalog/catalog.ts';
import { hiddenFromProxies, isSubstitute } from '../../services/catalog/draining.ts';
import { serviceInName } from '../../services/catalog/name-grammar.ts';
import { identityAt, ownGrants } from '../../services/catalog/permissions.ts';
import { Directory } from '../../services/dns/resolve/directory.ts';

export interface DrainFacts {
  readonly hosts: readonly CatalogHost[];
  readonly drained: CatalogHost;
  readonly networks: readonly Pick<NamedNetwork, 'id' | 'name' | 'policy'>[];
  /** The containers of all hosts, as `ps` lists them. */
  readonly containers: readonly Container[];
}

export interface DrainEffect {
  /** The containers from which replicas take over at least one name, service or route. */
  readonly withdrawn: readonly string[];
  /** The containers with a name, service or route that no replica takes over, and containers that have none at all. */
  readonly remaining: readonly string[];
  readonly missing: readonly MissingPart[];
  /**
   * Compose's numbered container names that stop resolving. Few clients use them, so losing such a name does not put
   * a container in `remaining`.
   */
  readonly numberedNames: readonly string[];
}

/** One way in which clients find a container. */
interface Use {
  /** The DNS name or service name; null for a proxy route. */
  readonly name: MissingPart['names'][number] | null;
  readonly isTakenOver: boolean;
}

export function drainEffect(facts: DrainFacts): DrainEffect {
  const replicas = new Replicas(facts);
  const withdrawn: string[] = [];
  const remaining: string[] = [];
  const missing: MissingPart[] = [];
  const running = facts.containers.filter(
    ({ node, state }) => node.id === facts.drained.nodeId && state !== 'stopped',
  );
  for (const container of running.sort((a, b) => (a.name < b.name ? -1 : 1))) {
    const uses = replicas.usesOf(container);
    const lost = uses.filter(({ isTakenOver }) => !isTakenOver);
    const remains = uses.length === 0 || lost.length > 0;
    if (lost.length < uses.length) withdrawn.push(container.name);
    if (remains) remaining.push(container.name);
    if (remains || container.ports.length > 0) missing.push(missingPart(container, lost));
  }
  const replaced = running.filter(({ name }) => !remaining.includes(name));
  const numberedNames = replaced.filter((each) => replicas.lackNumberedName(each)).map(({ name }) => name);
  return { withdrawn, remaining, missing, numberedNames };
}

function missingPart(container: Container, lost: readonly Use[]): MissingPart {
  return {
    container: container.name,
    names: lost.flatMap(({ name }) => name ?? []),
    routes: lost.some(({ name }) => name === null),
    ports: container.ports.map(({ hostPort, protocol }) => `${hostPort}/${protocol}`),
  };
}

/** Finds the replicas on other hosts that can take over from a container of the drained host. */
class Replicas {
  readonly #facts: DrainFacts;
  /** A DNS directory that lists only the containers that can take over. */
  readonly #directory: Directory;
  readonly #byService: ReadonlyMap<string | undefined, readonly NamedContainer[]>;
  readonly #hiddenFromProxies: ReadonlySet<SharedContainer>;

  constructor(facts: DrainFacts) {
    const hosts = facts.hosts.map((host) => ({
      ...host,
      containers: host.containers.filter((container) => isSubstitute({ host, container })),
    }));
    this.#facts = facts;
    this.#directory = new Directory(hosts);
    this.#byService = groupBy(
      hosts.flatMap(({ containers }) => containers),
      ({ service }) => service,
    );
    this.#hiddenFromProxies = hiddenFromProxies(facts.hosts);
  }

  usesOf(container: Container): readonly Use[] {
    const owner = this.#ownerOf(container);
    const byName = owner.networks.flatMap((network) => this.#usesOn(network, owner));
    // A sidecar is reached by the names of the container whose network it shares. That container's replicas replace the
    // sidecar only if they have such a sidecar too.
    const followsOwner = owner === container || this.#runsBesideReplica(container);
    return [
      ...byName.map((use) => (followsOwner ? use : { ...use, isTakenOver: false })),
      ...this.#routesOf(container),
    ];
  }

  lackNumberedName(container: Container): boolean {
    const name = container.name.toLowerCase();
    const isInDns = container.networks.some(({ names }) => names.includes(name));
    return isInDns && isNumbered(container, name) && this.#holders(name, container).length === 0;
  }

  #usesOn(attachment: ContainerNetwork, container: Container): readonly Use[] {
    const network = this.#facts.networks.find(
      ({ name }) => attachment.kind === 'named' && name === attachment.name,
    );
    const canReplace = (replica: NamedContainer): boolean =>
      replica.network === network?.id &&
      (network?.policy !== 'enforce' || this.#admitsSameClients(replica, attachment));
    const use = (name: string, holders: readonly NamedContainer[]): Use => ({
      name: { name, network: attachment.name },
      isTakenOver: holders.some(canReplace),
    });
    const uses = chosenNames(container, attachment).map((name) => use(name, this.#holders(name, container)));
    const { replicaOf } = container;
    if (replicaOf !== undefined && network !== undefined && !attachment.names.includes(replicaOf))
      uses.push(use(replicaOf, this.#byService.get(replicaOf) ?? []));
    return uses;
  }

  /**
   * The replicas that have this name. A container of another Compose project does not count, unless both are
   * replicas of one service.
   */
  #holders(name: string, { project, replicaOf }: Container): readonly NamedContainer[] {
    return this.#directory
      .containersNamed(name)
      .map(({ container }) => container)
      .filter(
        (holder) => holder.project === project || (replicaOf !== undefined && holder.service === replicaOf),
      );
  }

  #admitsSameClients(replica: NamedContainer, attachment: ContainerNetwork): boolean {
    const grantsAt = ({ addresses }: NamedContainer | ContainerNetwork): readonly string[] =>
      addresses
        .flatMap((address) => identityAt(this.#facts.hosts, address) ?? [])
        .flatMap(ownGrants)
        .map(grantText);
    const granted = grantsAt(replica);
    return grantsAt(attachment).every((grant) => granted.includes(grant));
  }

  #routesOf({ name }: Container): readonly Use[] {
    return this.#facts.drained.groups
      .filter(hasProxyLabels)
      .flatMap(({ containers }) => containers.filter((shared) => shared.name === name))
      .map((shared) => ({ name: null, isTakenOver: this.#hiddenFromProxies.has(shared) }));
  }

  #ownerOf(container: Container): Container {
    const { node, networkOwner } = container;
    if (networkOwner === undefined) return container;
    return (
      this.#facts.containers.find((each) => each.node.id === node.id && each.name === networkOwner) ??
      container
    );
  }

  #runsBesideReplica(sidecar: Container): boolean {
    const roleOf = ({ project, service, name }: Container): string => `${project} ${service ?? name}`;
    const isInService = (owner: Container): boolean =>
      addressesOf(owner).some((address) => this.#directory.targetAt(address) !== null);
    return this.#facts.containers.some(
      (other) =>
        other.state === 'running' && roleOf(other) === roleOf(sidecar) && isInService(this.#ownerOf(other)),
    );
  }
}

/**
 * A container's names on a network, without the generated ones: an id, the name of a pod's infra container,
 * and Compose's numbered name.
 */
function chosenNames(container: Container, { names }: ContainerNetwork): readonly string[] {
  return names.filter((name) => !isShortId(name.replace(/-infra$/, '')) && !isNumbered(container, name));
}

function isNumbered({ project, service }: Container, name: string): boolean {
  return service !== null && serviceInName(project, name) === service.toLowerCase();
}

function hasProxyLabels({ labels }: LabelGroup): boolean {
  return Object.keys(labels).some((key) => !key.startsWith('com.docker.compose.'));
}
