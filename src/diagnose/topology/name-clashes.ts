/**
 * Finds the names that the runtime resolves to another container than their client probably means. The
 * runtime knows neither projects nor policies, and takes the first network on which a local container has the
 * name. Pure.
 */
import type { NameClash } from '../../api/networks.ts';
import type { ContainerIdentity } from '../../cluster/state/containers/identities.ts';
import { hasPolicy } from '../../config/restrictions.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { EngineContainer } from '../../runtime/containers/containers.ts';
import type { CatalogHost } from '../../services/catalog/catalog.ts';
import type { NetworkWithSlice } from '../../services/catalog/container-networks.ts';
import { namesOn } from '../../services/catalog/hosts.ts';
import { identityAt, identityName, isPermitted, PING } from '../../services/catalog/permissions.ts';
import { identify } from './identify.ts';
import type { Endpoint, Topology } from './topology.ts';

interface Holder {
  readonly name: string;
  readonly identity: ContainerIdentity;
}

/**
 * The container in the client's own project that is called `name`, if it is shadowed: the runtime resolves `name`
 * only to containers outside the project, on a network that it searches first.
 */
export function shadowedHolder(
  topology: Topology,
  client: EngineContainer,
  name: string,
): Endpoint | undefined {
  const [own] = topology.endpointsOf(client);
  const project = own === undefined ? null : identify(own).project;
  const isRelative = (holder: Endpoint): boolean => identify(holder).project === project;
  if (project === null || topology.resolve(client, name).some(isRelative)) return undefined;
  return topology.holdersOf(client, name).find(isRelative);
}

/** The clashes in which a container of this host resolves a name to the wrong local container on `network`. */
export function nameClashes(
  topology: Topology,
  network: NetworkWithSlice,
  hosts: readonly CatalogHost[],
): readonly NameClash[] {
  const members = topology.endpoints.filter(({ named }) => named?.id === network.id);
  if (members.length < 2) return [];
  const local = members.flatMap(holdersAt);
  const onNetwork = groupBy([...local, ...remoteHolders(network, hosts)], ({ name }) => name);
  const elsewhere = topology.endpoints.filter(({ named }) => named?.id !== network.id).flatMap(holdersAt);
  const offNetwork = groupBy(elsewhere, ({ name }) => name);

  return [...new Set(local.map(({ name }) => name))].flatMap((name) => {
    const holders = onNetwork.get(name)?.map(({ identity }) => identity) ?? [];
    const others = offNetwork.get(name)?.map(({ identity }) => identity) ?? [];
    if (new Set([...holders, ...others].map(identityName)).size < 2) return [];
    // A container has no reason to look up its own name.
    const clients = members.filter(({ names }) => !names.includes(name));
    return clients.flatMap((client) => clashFor(topology, network, client, name, holders) ?? []);
  });
}

/**
 * The clash that a name causes for the client at `endpoint`; null if there is none. `holders` are the containers that
 * have the name on the network, on any host.
 */
function clashFor(
  topology: Topology,
  network: NetworkWithSlice,
  endpoint: Endpoint,
  name: string,
  holders: readonly ContainerIdentity[],
): NameClash | null {
  const client = identify(endpoint);
  const permits = (server: ContainerIdentity): boolean =>
    !hasPolicy(network) || isPermitted(network, { client, server, ...PING });
  const resolved = topology
    .resolve(endpoint.container, name)
    .filter((holder) => holder.network === endpoint.network)
    .map(identify);
  const forbidden = resolved.find((each) => !permits(each));
  const server = forbidden ?? resolved[0];
  if (server === undefined) return null;

  const shadowed = shadowedHolder(topology, endpoint.container, name);
  const intended = shadowed ? identify(shadowed) : forbidden && holders.find(permits);
  if (intended === undefined) return null;
  return {
    name,
    client: partyOf(client),
    server: partyOf(server),
    forbidden: forbidden !== undefined,
    intended: partyOf(intended),
    intendedNetwork: shadowed?.network.name ?? network.name,
  };
}

function partyOf(identity: ContainerIdentity): NameClash['client'] {
  return { container: identity.name, identity: identityName(identity) };
}

function holdersAt(endpoint: Endpoint): readonly Holder[] {
  return endpoint.names.map((name) => ({ name, identity: identify(endpoint) }));
}

/**
 * The names and identities of other hosts' containers on a network. Empty without a policy, because hosts exchange
 * their containers' identities only for networks with a policy.
 */
function remoteHolders(network: NetworkWithSlice, hosts: readonly CatalogHost[]): readonly Holder[] {
  if (!hasPolicy(network)) return [];
  return hosts
    .filter(({ isOwn }) => !isOwn)
    .flatMap((host) =>
      namesOn(host, network.id).containers.flatMap(({ names, addresses: [address] }) => {
        const identity = address && identityAt([host], address);
        return identity ? names.map((name) => ({ name, identity })) : [];
      }),
    );
}
