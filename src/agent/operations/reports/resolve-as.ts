/** Finds out what a container of this host would get for a DNS name, without sending a query. */
import { NETWORK_CAUSES } from '../../../api/problems/network-conclusions.ts';
import { type Conclusion, LOOKUP_ADDRESSES_MAX, type Lookup } from '../../../api/why.ts';
import { shadowedHolder } from '../../../diagnose/topology/name-clashes.ts';
import { type Family, type Ip, ipFamily } from '../../../lib/net/ip.ts';
import { containerNetworks } from '../../../services/catalog/container-networks.ts';
import type { LocalContainer } from '../../../services/catalog/local/local-container.ts';
import { decide } from '../../../services/dns/resolve/decide.ts';
import { TYPE } from '../../../services/dns/resolve/message.ts';
import type { RunningAgent } from '../operation.ts';
import { type Sender, senderAt } from './why-sender.ts';

/** The IPv4 addresses from the runtime or the cluster; none if the name would go to the upstream resolver. */
export function resolveAs(agent: RunningAgent, client: LocalContainer, name: string): readonly Ip[] {
  const sender = senderAt(agent, client.addresses[0] ?? null);
  return sender === null ? [] : lookUpAs(agent, sender, name, 4).addresses;
}

export function lookUpAs(agent: RunningAgent, sender: Sender, name: string, family: Family): Lookup {
  const { topology, container } = sender;
  const usable = (addresses: readonly Ip[]): readonly Ip[] =>
    addresses.filter((ip) => ipFamily(ip) === family).slice(0, LOOKUP_ADDRESSES_MAX);
  const neighbours = topology.resolve(container, name);
  if (neighbours.length > 0) {
    const own = shadowedHolder(topology, container, name);
    return {
      resolver: 'runtime',
      addresses: usable(neighbours.flatMap(({ addresses }) => addresses)),
      ...(own && { shadowed: { container: own.container.name, network: own.network.name } }),
    };
  }
  const addresses = usable(clusterAddresses(agent, sender, name));
  const isCertain = addresses.length > 0 || topology.knowsAllNames(container);
  return { resolver: isCertain ? 'cluster' : 'unknown', addresses };
}

/** The conclusion for a name without an address. `reachable` is the address that it should have, if that works. */
export function unresolvedFor(
  agent: RunningAgent,
  sender: Sender,
  name: string,
  reachable: Ip | null,
): Conclusion {
  const unresolved = NETWORK_CAUSES.unresolved(sender.container.name, name, reachable);
  const client = clientOf(agent, sender);
  const { text, fix } = (client && agent.names?.obstacleFor(client, name)) ?? unresolved;
  return { ...unresolved, text, fix };
}

/** The catalog does not know that a project's own network is internal too. */
function clientOf({ names }: RunningAgent, { topology, container }: Sender): LocalContainer | undefined {
  const client = names?.containers.find(({ id }) => id === container.id);
  const isInternal = topology.endpointsOf(container).every(({ network }) => network.internal);
  return client && { ...client, isInternal };
}

function clusterAddresses(agent: RunningAgent, sender: Sender, name: string): readonly Ip[] {
  const { names, dataPlane } = agent;
  const client = clientOf(agent, sender);
  const from = client?.addresses[0];
  if (names === null || client === undefined || from === undefined) return [];
  const { scope, containers } = names;
  if (names.obstacleFor(client, name) !== null) return [];
  const outcome = decide(
    { origin: 'container', from, to: from },
    { name, type: TYPE.a, end: 0, ednsBytes: null },
    {
      scope,
      containers,
      networks: containerNetworks(dataPlane.snapshot),
      sender: { kind: 'container', clients: [names.asClient(client)] },
      isDockerStuck: false,
      isForwarded: false,
      isUnknownUpstream: false,
      awaitsAddress: () => false,
      random: () => 0,
    },
  );
  return 'answer' in outcome && outcome.answer.kind === 'addresses' ? outcome.answer.addresses : [];
}
