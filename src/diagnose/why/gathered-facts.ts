/** Everything that the command `why` has gathered about one question, from which causes.ts concludes. Pure. */
import type { WhyAnswer } from '../../api/answers.ts';
import type { Container } from '../../api/applications.ts';
import { addressesOf } from '../../api/connections.ts';
import type { NetworkDetails } from '../../api/networks.ts';
import { type Ip, isLoopback, parseIp } from '../../lib/net/ip.ts';
import type { ContainerIndex } from '../connections/container-index.ts';
import { claimsName, commonNetwork } from '../connections/name-scope.ts';

export interface Question {
  /** The containers of all hosts. */
  readonly index: ContainerIndex;
  /** Why the containers could not be listed; null if they were. */
  readonly listFailure: string | null;
  /** An address, or a name in lower case. */
  readonly target: string;
  readonly port: number | undefined;
  readonly protocol: 'tcp' | 'udp';
  /** The value of `--from`. */
  readonly source: string | null;
  /** The container that owns the network namespace of `sender`: `sender` itself, unless it is a sidecar. */
  readonly client: Container | undefined;
  /** The container that `source` means, even if it is a sidecar. */
  readonly sender: Container | undefined;
  /** The container that the user probably means by the target. */
  readonly meant: Container | undefined;
}

export interface GatheredFacts extends Question {
  /** The result of examining the target on the sender's host. Null if there was no address to examine. */
  readonly answer: WhyAnswer | null;
  /** The host that the target is a name or an address of. */
  readonly targetHost: string | undefined;
  /** For a client with the network mode host, the named network to which its host would need access. */
  readonly entered: Pick<NetworkDetails, 'name' | 'hostAccess'> | undefined;
}

/**
 * The container that the user probably means by the target. If the nearest one of that name shares no network with the
 * client, the one in the client's own project is preferred.
 */
export function containerMeant(
  index: ContainerIndex,
  target: string,
  client?: Container,
): Container | undefined {
  const holders = index.meantBy(client, target);
  const [nearest] = holders;
  if (nearest === undefined || !client?.project || commonNetwork(nearest, client)) return nearest;
  return holders.find(({ project, removed }) => project === client.project && !removed) ?? nearest;
}

/** The container whose name or id is `target`. Undefined if the client's application uses that name for a service. */
export function containerNamed(
  index: ContainerIndex,
  target: string,
  client?: Container,
): Container | undefined {
  if (client !== undefined && claimsName(index.scopeOf(client), target)) return undefined;
  return index.find(target, client).find(({ name, id }) => name.toLowerCase() === target || id === target);
}

/** A sentence for a dependency that the client's project lacks, and whose name leads to another project; null otherwise. */
export function strayDependencyText(facts: GatheredFacts): string | null {
  const { index, target, client, meant } = facts;
  const server = examinedContainer(facts);
  if (client === undefined || server === undefined || meant !== undefined) return null;
  if (server.project === client.project || !claimsName(index.scopeOf(client), target)) return null;
  return `Project ${client.project} has no "${target}", so the name leads to ${server.name} of another application.`;
}

/** A container's addresses on all its networks, those of the cluster first. */
export function allAddressesOf({ networks }: Container): readonly Ip[] {
  return networks.flatMap(({ addresses, outsideSlice }) =>
    outsideSlice ? [outsideSlice.address] : addresses,
  );
}

/**
 * The container that has or had the examined address. Local networks repeat their addresses on each host, so such an
 * address counts only on the client's host.
 */
export function examinedContainer({ index, answer, client }: GatheredFacts): Container | undefined {
  if (answer === null) return undefined;
  const { ip } = answer.facts;
  const holders = index.find(ip);
  return holders.find((one) => addressesOf(one).includes(ip)) ?? holders[0] ?? index.on(client?.node.id, ip);
}

/** Whether the target is a name for which the sender gets no address. */
export function isUnresolved({ answer }: GatheredFacts): boolean {
  return answer === null || answer.conclusion.code === 'name-unresolved';
}

/** Whether the target is localhost, as seen from a container. */
export function isSenderItself({ source, target }: Question): boolean {
  const ip = parseIp(target);
  return source !== null && (ip === undefined ? target === 'localhost' : isLoopback(ip));
}

/** The container on the target host that publishes the examined port, and the container port that it maps to. */
export function publishedOnTarget(
  { index, targetHost, port }: GatheredFacts,
  protocol: Question['protocol'],
): { readonly container: Container; readonly port: number } | undefined {
  for (const container of index.containers.filter(({ node }) => node.name === targetHost)) {
    const published = container.ports.find((each) => each.protocol === protocol && each.hostPort === port);
    if (published !== undefined) return { container, port: published.port };
  }
  return undefined;
}
