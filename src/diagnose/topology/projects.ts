/** How `--egress` applies to the Compose projects of this host. Pure. */
import { FINDINGS_MAX, type NetworkHost } from '../../api/networks.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { isRemoved, type NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { exceptedProjects, limitsEgress, type Restrictions } from '../../config/restrictions.ts';
import { type Cidr, cidrContains } from '../../lib/net/cidr.ts';
import type { EngineContainer } from '../../runtime/containers/containers.ts';
import type { CatalogHost } from '../../services/catalog/catalog.ts';
import type { NetworkWithSlice } from '../../services/catalog/container-networks.ts';
import { namesOn } from '../../services/catalog/hosts.ts';
import { asProjectBridge, listingNetwork } from '../../services/policy/egress/project-bridges.ts';
import { plainIdentity } from '../../services/policy/egress/senders.ts';
import type { Endpoint, Topology } from './topology.ts';

/** The egress restriction for the packets that a container sends on one of its networks. */
export interface EgressLimit {
  /** The network whose `--egress` applies. The mode may be `audit`, which blocks nothing. */
  readonly network: Restrictions & Pick<NamedNetwork, 'id' | 'name'>;
  /**
   * The project whose exceptions count. All containers on a project's bridge have the exceptions of that
   * project.
   */
  readonly project: string | null;
  /** The subnets of a project's bridge; null on a named network. */
  readonly bridgeSubnets: readonly Cidr[] | null;
}

export function limitOn({ listing }: Topology, { named, network, container }: Endpoint): EgressLimit | null {
  if (named !== null) {
    const { project } = plainIdentity(container);
    return limitsEgress(named) ? { network: named, project, bridgeSubnets: null } : null;
  }
  const bridge = asProjectBridge(network);
  if (bridge === null) return null;
  const limiting = listingNetwork(listing, bridge.project);
  return limiting === undefined
    ? null
    : { network: limiting, project: bridge.project, bridgeSubnets: bridge.subnets };
}

export function isListed({ egressProjects = [] }: Restrictions, container: EngineContainer): boolean {
  return egressProjects.some((project) => project === plainIdentity(container).project);
}

/** Whether a container uses the host's network. A sidecar does if its owner does. */
export function usesHostNetwork({ containers, networks }: Topology, container: EngineContainer): boolean {
  const owner =
    container.networkOwner === null ? container : containers.find(({ id }) => id === container.networkOwner);
  const hostId = networks.find(({ driver }) => driver === 'host')?.id;
  return owner?.endpoints.some(({ network }) => network === hostId || network === 'host') === true;
}

/**
 * The Compose projects that are missing from `--egress-projects`: they have a container on `network` on some host,
 * and a bridge of their own on this host, which would be restricted if they were listed.
 */
export function unlistedProjects(
  topology: Topology,
  network: NetworkWithSlice,
  hosts: readonly CatalogHost[],
): readonly string[] {
  const listed = new Set(
    topology.listing.flatMap((each) => (isRemoved(each) ? [] : (each.egressProjects ?? []))),
  );
  const inUse = topology.networks.filter((each) => topology.endpointsOn(each).length > 0);
  const owners = new Set(inUse.flatMap((each) => asProjectBridge(each)?.project ?? []));
  const candidates = [...owners.difference(listed)];
  if (candidates.length === 0) return [];

  const local = topology.endpoints.filter(({ named }) => named?.id === network.id);
  const members = [
    ...local.map(({ container }) => plainIdentity(container)),
    ...hosts.flatMap((host) => namesOn(host, network.id).containers),
    ...hosts.flatMap(({ identities }) =>
      identities.filter(({ address }) => cidrContains(network.range, address)),
    ),
  ];
  const onNetwork = new Set(members.map(({ project }) => project));
  return candidates.filter((project) => onNetwork.has(project)).sort();
}

export function projectFindings(
  topology: Topology,
  network: NetworkWithSlice,
  hosts: readonly CatalogHost[],
): NonNullable<NetworkHost['projects']> {
  const running = new Set(topology.containers.map((container) => plainIdentity(container).project));
  const named = new Set([...(network.egressProjects ?? []), ...exceptedProjects(network)]);
  return {
    present: [...named].filter((project) => running.has(project)),
    unlisted: unlistedProjects(topology, network, hosts).slice(0, FINDINGS_MAX),
  };
}

export function unlistedProblems(
  topology: Topology,
  networks: readonly NetworkWithSlice[],
  hosts: readonly CatalogHost[],
): readonly Problem[] {
  return networks.filter(limitsEgress).flatMap((network) => {
    const { name, egressProjects: listed = [] } = network;
    const projects = unlistedProjects(topology, network, hosts);
    return projects.length === 0
      ? []
      : problem('egress-projects-unlisted', { network: name, projects, listed });
  });
}
