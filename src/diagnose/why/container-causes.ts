/** What the list of containers adds to `why`: the mistakes in an application's own set-up. Pure. */
import type { WhyAnswer } from '../../api/answers.ts';
import type { Container } from '../../api/applications.ts';
import { addressesOf } from '../../api/connections.ts';
import { cause, unknown } from '../../api/problems/conclusions.ts';
import { list } from '../../api/problems/definition.ts';
import type { Conclusion } from '../../api/why.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { type ContainerIndex, commonNetwork } from '../connections/container-index.ts';
import { refusal } from '../connections/refusal.ts';
import { clusterNetworkOf, outsideCluster, separated, usesHostNetwork } from '../connections/separation.ts';

/** For localhost as the target. `source` is the sender as it was given, and `client` the owner of its network. */
export function loopbackConclusion(
  index: ContainerIndex,
  target: string,
  source: string,
  client?: Container,
): Conclusion {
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
  if (fault !== null) return fault;
  const common = client && commonNetwork(server, client);
  if (client && common?.kind === 'local')
    return unknown(
      `${client.name} and ${server.name} share only ${server.node.name}'s local network ${common.name}, which tsflannel does not examine.`,
      `Test it with "docker exec" on ${server.node.name}. On the network bridge, Docker resolves no names.`,
    );
  if (clusterNetworkOf(server) !== undefined) return null;
  const relatives = index.containers.filter(({ project }) => project !== null && project === server.project);
  const candidates = client === undefined ? relatives : [client, ...relatives];
  const network = candidates.map(clusterNetworkOf).find((each) => each !== undefined);
  return outsideCluster(server, network);
}

/** Replaces a conclusion about addresses by one about their containers. `name` is the target as it was given. */
export function inTermsOfContainers(
  index: ContainerIndex,
  name: string,
  answer: WhyAnswer,
  client?: Container,
): Conclusion {
  const { facts, conclusion, listeners } = answer;
  if (conclusion.code === 'outside') return localAddress(index, facts.ip, client) ?? conclusion;
  const server = index.find(facts.ip).find((one) => addressesOf(one).includes(facts.ip));
  if (server === undefined) return conclusion;
  if (conclusion.code === 'port-closed' && facts.port && !server.stale)
    return refusal(server, facts.ip, facts.port.number, listeners) ?? conclusion;
  if (conclusion.code === 'name-unresolved') return index.missingName(name, server, client) ?? conclusion;
  if (conclusion.code === 'networks-isolated' && client && !commonNetwork(server, client))
    return separated(client, server);
  return conclusion;
}

/** For an address that a container has on a network of its host only, and which the client is not on. */
function localAddress(index: ContainerIndex, ip: Ip, client?: Container): Conclusion | null {
  const holders = index.containers.filter(({ networks }) =>
    networks.some(({ addresses }) => addresses.includes(ip)),
  );
  if (holders.length === 0 || client === undefined || holders.some(({ node }) => node.id === client.node.id))
    return null;
  return cause(
    'outside',
    `${ip} is the address of ${list(holders.map(({ name, node }) => `${name} on ${node.name}`))} in a local network, which other hosts cannot reach.`,
    "Use the container's name, and run this command again with it.",
  );
}

/** For a host as the target of a container on a named network, whose packets leave as external traffic does. */
export function hostAsTarget(index: ContainerIndex, host: string, port: number | undefined): Conclusion {
  const text = `${host} is a host, and connections from a named network to a host are not tested.`;
  const fix = 'To reach a container, use its name and its own port.';
  if (port === undefined) return unknown(text, fix);
  const containers = index.containers.filter(({ node }) => node.name === host);
  const publisher = containers.find(({ ports }) => ports.some(({ hostPort }) => hostPort === port));
  if (publisher !== undefined)
    return unknown(
      `${text} ${publisher.name} publishes port ${port} there; check that it is not only on 127.0.0.1.`,
      fix,
    );
  // A learner is told neither images nor ports.
  if (containers.some(({ image }) => image === null)) return unknown(text, fix);
  return unknown(`${text} No container there publishes port ${port}; "expose" does not publish a port.`, fix);
}

/** A sentence if a name leads a client to containers of several Compose projects on one named network. */
export function projectsNote(index: ContainerIndex, name: string, client: Container, ip: Ip): string {
  const network = namedNetworkAt(index, ip);
  if (network === undefined) return '';
  const hasName = ({ networks, replicaOf }: Container): boolean =>
    networks.some((each) => each.name === network && (replicaOf === name || each.names.includes(name)));
  const holders = index.find(name, client).filter((one) => one.state === 'running' && hasName(one));
  const projects = [...new Set(holders.flatMap(({ project }) => project ?? []))].sort();
  const isIntended = holders.every(
    ({ project, replicaOf, sharesService }) => project === null || (replicaOf === name && sharesService),
  );
  if (projects.length < 2 || isIntended) return '';
  return ` But several Compose projects have a ${name} on network ${network} (${list(projects)}), so ${client.name} may reach the wrong one.`;
}
