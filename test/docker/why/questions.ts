/** Generates questions for `why` about a layout that is running. Pure. */
import type { Random } from '../../../raft/sim/random.ts';
import { containerOf, type Layout, oneOf, PORT, type Service } from './layout.ts';

/** A container as Docker describes it. */
export interface Running {
  readonly service: Service;
  readonly id: string;
  readonly host: string;
  readonly hostAddress: string;
  readonly addresses: readonly string[];
  readonly gateways: readonly string[];
}

export interface Question {
  readonly client: Running;
  /** `NAME:PORT` or `ADDRESS:PORT`. */
  readonly target: string;
  /** The container whose name or address the target is. */
  readonly server?: Running;
}

/** The lab's router has this address too. */
export const INTERNET = '198.51.100.1';

/** A program of each host listens on this port. */
export const HOST_PORT = 9_100;

/** `external` are targets outside the cluster. */
export function generateQuestion(
  random: Random,
  layout: Layout,
  containers: readonly Running[],
  external: readonly string[],
): Question {
  const client = oneOf(random, containers);
  const relatives = containers.filter(({ service }) => service.project === client.service.project);
  const server = oneOf(random, random.chance(0.5) ? relatives : containers);
  const { service } = server;
  const port = random.chance(0.9) ? PORT : PORT + 1;
  const network = oneOf(random, layout.networks).name;
  const qualifiers = [
    network,
    `${service.project}_default`,
    `${network}.tsflannel.internal`,
    `${service.project}.project.tsflannel.internal`,
  ];
  const onPort = (names: readonly string[]): readonly string[] => names.map((name) => `${name}:${port}`);
  const ofServer = [
    onPort([service.name]),
    onPort([service.name]),
    onPort([service.name, containerOf(service)]),
    onPort(service.furtherNames),
    onPort(qualifiers.map((qualifier) => `${service.name}.${qualifier}`)),
    onPort(server.addresses),
  ];
  const kinds = [
    ...ofServer,
    containers.flatMap(publishedTargets),
    [server.host, server.hostAddress, ...client.gateways].map((host) => `${host}:${HOST_PORT}`),
    external,
  ].filter((targets) => targets.length > 0);
  const targets = oneOf(random, kinds);
  const target = oneOf(random, targets);
  if (!ofServer.includes(targets)) return { client, target };
  // The name of a service means that of the client's own project.
  const own = relatives.find((each) => target.startsWith(`${each.service.name}:`));
  return { client, target, server: own ?? server };
}

/** What a container responds with. */
export function nameOf({ service, host }: Running): string {
  return `${containerOf(service)}@${host}`;
}

/** The container whose network namespace this one uses; itself unless it is a sidecar. */
export function ownerOf(container: Running, containers: readonly Running[]): Running {
  const { service, host } = container;
  const isOwner = (other: Running): boolean =>
    other.host === host &&
    other.service.project === service.project &&
    service.settings.network_mode === `service:${other.service.name}`;
  return containers.find(isOwner) ?? container;
}

function publishedTargets({ hostAddress, service: { publishedPort } }: Running): readonly string[] {
  return publishedPort === null ? [] : [`${hostAddress}:${publishedPort}`];
}
