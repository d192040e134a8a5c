/** Generates questions for `why` about a layout that is running. Pure. */
import type { Random } from '../../../raft/sim/random.ts';
import { containerOf, type Layout, oneOf, PORT, type Service } from './layout.ts';

/** A container as Docker describes it. */
export interface Running {
  readonly service: Service;
  readonly host: string;
  readonly hostAddress: string;
  readonly addresses: readonly string[];
  readonly gateways: readonly string[];
}

export interface Question {
  readonly client: Running;
  /** `NAME:PORT` or `ADDRESS:PORT`. */
  readonly target: string;
}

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
  const kinds = [
    onPort([service.name]),
    onPort([service.name]),
    onPort([service.name, containerOf(service)]),
    onPort(service.furtherNames),
    onPort(qualifiers.map((qualifier) => `${service.name}.${qualifier}`)),
    onPort(server.addresses),
    containers.flatMap(publishedTargets),
    [server.host, server.hostAddress, ...client.gateways].map((host) => `${host}:${HOST_PORT}`),
    external,
  ].filter((targets) => targets.length > 0);
  return { client, target: oneOf(random, oneOf(random, kinds)) };
}

function publishedTargets({ hostAddress, service: { publishedPort } }: Running): readonly string[] {
  return publishedPort === null ? [] : [`${hostAddress}:${publishedPort}`];
}
