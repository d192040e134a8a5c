/** Finds the mistakes in an application's own set-up for `why`, from the list of containers. Pure. */

import type { Container } from '../../api/applications.ts';
import { cause, unknown } from '../../api/problems/conclusions.ts';
import { list } from '../../api/problems/definition.ts';
import { NETWORK_INCONCLUSIVE } from '../../api/problems/network-conclusions.ts';
import type { Conclusion } from '../../api/why.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { ContainerIndex } from '../connections/container-index.ts';
import { commonNetwork } from '../connections/name-scope.ts';
import { clusterNetworkOf, outsideCluster, usesHostNetwork } from '../connections/separation.ts';
import { DOCKER_DNS } from './sender-lookup.ts';

/**
 * The conclusion if the target is localhost. `source` is the sender as the user gave it, and `client` is the
 * container that owns the sender's network namespace.
 */
export function loopbackConclusion(
  index: ContainerIndex,
  target: string,
  source: string,
  client?: Container,
): Conclusion {
  if (target === DOCKER_DNS) return NETWORK_INCONCLUSIVE.dnsServer(target, 'Docker');
  const sharers = client === undefined ? [] : loopbackSharers(index, client);
  if (client !== undefined && sharers.length > 0)
    return unknown(
      `${client.name} shares ${target} with ${list(sharers)}, and connections to it are not tested.`,
      `Test it with "docker exec" on ${client.node.name}.`,
    );
  return cause(
    'outside',
    `Inside ${client?.name ?? source}, ${target} is that container itself, and neither its host nor another container.`,
    'To reach another container, use its name or Compose service, with its own port and not a published one.',
  );
}

function loopbackSharers(index: ContainerIndex, client: Container): readonly string[] {
  if (usesHostNetwork(client)) return [`its host ${client.node.name}`];
  return index.containers
    .filter(({ node, networkOwner }) => node.id === client.node.id && networkOwner === client.name)
    .map(({ name }) => name);
}

/** The name of the named network on which a container has this address. */
export function namedNetworkAt(index: ContainerIndex, ip: Ip): string | undefined {
  const networks = index.find(ip)[0]?.networks;
  return networks?.find(({ kind, addresses }) => kind === 'named' && addresses.includes(ip))?.name;
}

/** The conclusion if the server or the client has no address in the cluster; null if that is not to blame. */
export function withoutClusterAddress(
  index: ContainerIndex,
  server: Container,
  client?: Container,
): Conclusion | null {
  const fault = index.faultOf(server, client);
  if (fault !== null && fault.code !== 'container-unhealthy') return fault;
  const common = client && commonNetwork(server, client);
  if (client && common?.kind === 'local')
    return unknown(
      `${client.name} and ${server.name} share only ${server.node.name}'s local network ${common.name}, where the connection could not be tested.`,
      `Test it with "docker exec" on ${server.node.name}. On the network bridge, Docker resolves no names.`,
    );
  if (clusterNetworkOf(server) !== undefined) return null;
  return outsideCluster(server, client === undefined ? [] : [client], index.containers);
}
