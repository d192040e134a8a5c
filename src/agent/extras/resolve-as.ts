/** Finds out what the runtime and the cluster's DNS would give a container of this host for a name, without sending a query. */
import type { ClashOnNetwork } from '../../api/bypasses.ts';
import { NETWORK_CAUSES } from '../../api/problems/network-conclusions.ts';
import { nameClashes } from '../../diagnose/topology/name-clashes.ts';
import type { Topology } from '../../diagnose/topology/topology.ts';
import type { HostState, Query, Sender } from '../../diagnose/why/observations.ts';
import { upstreamServers } from '../../diagnose/why/sender-lookup.ts';
import { type Family, type Ip, ipFamily, toIp } from '../../lib/net/ip.ts';
import type { EngineContainer } from '../../runtime/containers/containers.ts';
import { containerNetworks } from '../../services/catalog/container-networks.ts';
import type { LocalContainer } from '../../services/catalog/local/local-container.ts';
import { isInDomain } from '../../services/catalog/name-grammar.ts';
import { decide, type Facts, type Route } from '../../services/dns/resolve/decide.ts';
import { TYPE } from '../../services/dns/resolve/message.ts';
import { type LocalParts, type RunningExtras, requireExtra } from './agent-parts.ts';
import { hostTopology } from './host-topology.ts';

const LOOPBACK: Ip = toIp('127.0.0.1');

/**
 * The IPv4 addresses to which the runtime's or the cluster's DNS would resolve `name` for this container; none if the
 * query would go to the upstream resolver.
 */
export function resolveAs(
  agent: LocalParts,
  { addresses: [from] }: LocalContainer,
  name: string,
): readonly Ip[] {
  const topology = hostTopology(agent);
  const container = from && topology?.endpointAt(from)?.container;
  if (!topology || !container) return [];
  const neighbours = topology.resolve(container, name).flatMap(({ addresses }) => addresses);
  const client = clientOf(agent.extras, topology, container);
  const isServed = client !== undefined && agent.extras.names?.obstacleFor(client, name) === null;
  const addresses = neighbours.length === 0 && isServed ? clusterAddresses(agent, client, name) : neighbours;
  return addresses.filter((ip) => ipFamily(ip) === 4);
}

export function observeQuery(agent: LocalParts, host: HostState, sender: Sender, name: string): Query {
  const { topology, container } = sender;
  const names = agent.extras.services && requireExtra(agent.extras.names, 'DNS');
  // A sidecar's DNS queries count as those of the container whose network namespace it shares.
  const owner = topology.endpointsOf(container)[0]?.container ?? container;
  const described = clientOf(agent.extras, topology, owner);
  const client = described && { ...described, dnsServers: upstreamServers(host, sender) };
  const dnsOff = dnsOffCause(agent);
  const obstacle = (client && names?.obstacleFor(client, name)) ?? null;
  const addresses =
    client && obstacle === null && dnsOff === null ? clusterAddresses(agent, client, name) : [];
  const harmlessDomains = names?.harmlessDomainsFor(name) ?? [];
  const clash = clashOf(host, topology, owner, name);
  return { name, isFromHost: false, addresses, dnsOff, obstacle, harmlessDomains, clash };
}

/**
 * What DNS would tell a program on this host for a name. Null unless it is the full name of containers or a service:
 * other names depend on the host's resolver.
 */
export function observeQueryOfHost(agent: LocalParts, name: string, family: Family): Query | null {
  const { names } = agent.extras;
  if (names === undefined || !isInDomain(name)) return null;
  const route = { origin: 'host-local', from: LOOPBACK, to: LOOPBACK } as const;
  const addresses = answerTo(agent, route, { kind: 'host', isUnsure: false }, name).filter(
    (ip) => ipFamily(ip) === family && names.scope.directory.targetAt(ip)?.kind !== 'host',
  );
  const dnsOff = dnsOffCause(agent);
  if (addresses.length === 0 && dnsOff === null) return null;
  const harmlessDomains = names.harmlessDomainsFor(name);
  return {
    name,
    isFromHost: true,
    addresses: dnsOff ? [] : addresses,
    dnsOff,
    obstacle: null,
    harmlessDomains,
    clash: null,
  };
}

function dnsOffCause(agent: LocalParts): Query['dnsOff'] {
  const { services } = agent.extras;
  const { options, dataPlane } = agent.network;
  if (services?.catalog.settings.hasDns !== false) return null;
  const isAlloc = dataPlane.snapshot?.config.Backend.Type === 'alloc';
  return isAlloc ? NETWORK_CAUSES.allocWithoutDns() : NETWORK_CAUSES.dnsOff(options.name);
}

function clashOf(
  { catalog }: HostState,
  topology: Topology,
  client: EngineContainer,
  name: string,
): ClashOnNetwork | null {
  const network = topology.resolve(client, name)[0]?.named;
  if (!network) return null;
  const clash = nameClashes(topology, network, catalog?.hosts ?? []).find(
    (each) => each.name === name && each.client.container === client.name,
  );
  return clash === undefined ? null : { ...clash, network: network.name };
}

/**
 * A container as a DNS client. `isInternal` comes from the topology, because the DNS server's container list does not
 * know whether a Compose project's own network is internal.
 */
function clientOf(
  { names }: RunningExtras,
  topology: Topology,
  container: EngineContainer,
): LocalContainer | undefined {
  const client = names?.containers.find(({ id }) => id === container.id);
  const isInternal = topology.endpointsOf(container).every(({ network }) => network.internal);
  return client && { ...client, isInternal };
}

function clusterAddresses(agent: LocalParts, client: LocalContainer, name: string): readonly Ip[] {
  const [from] = client.addresses;
  if (agent.extras.names === undefined || from === undefined) return [];
  const sender = { kind: 'container', clients: [agent.extras.names.asClient(client)] } as const;
  return answerTo(agent, { origin: 'container', from, to: from }, sender, name);
}

function answerTo(agent: LocalParts, route: Route, sender: Facts['sender'], name: string): readonly Ip[] {
  const { names } = agent.extras;
  const { dataPlane } = agent.network;
  if (names === undefined) return [];
  const { scope, containers } = names;
  const outcome = decide(
    route,
    { name, type: TYPE.a, end: 0, ednsBytes: null },
    {
      scope,
      containers,
      networks: containerNetworks(dataPlane.snapshot),
      sender,
      isDockerStuck: false,
      isForwarded: false,
      isUnknownUpstream: false,
      awaitsAddress: () => false,
      random: () => 0,
    },
  );
  return 'answer' in outcome && outcome.answer.kind === 'addresses' ? outcome.answer.addresses : [];
}
