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
  /** The container whose name, address or published port the target is. */
  readonly server?: Running;
}

/** The lab's router has this address too. */
export const INTERNET = '198.51.100.1';

/** No container listens on this port. */
export const CLOSED_PORT = PORT + 1;

/** A program of each host listens on this port. */
export const HOST_PORT = 9_100;

/** Each project has its own networks of these names. */
const PROJECT_NETWORKS = ['default', 'back'];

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
  const port = random.chance(0.9) ? PORT : CLOSED_PORT;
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
  const publisher = containers.find((each) => publishedTargets(each).includes(target));
  if (!ofServer.includes(targets)) return { client, target, ...(publisher && { server: publisher }) };
  // The name of a service means that of the client's own project.
  const own = relatives.find((each) => target.startsWith(`${each.service.name}:`));
  // An address of a local network means its holder on the client's host.
  const holder = containers.find(
    ({ host, addresses }) => host === client.host && addresses.includes(hostIn(target)),
  );
  return { client, target, server: own ?? holder ?? server };
}

/** The same question about the present containers. One that was recreated may have another address on its network. */
export function renewed({ client, target, server }: Question, containers: readonly Running[]): Question {
  const present = (former: Running): Running =>
    containers.find((each) => nameOf(each) === nameOf(former)) ?? former;
  if (server === undefined) return { client: present(client), target };
  const address = hostIn(target);
  const network = server.addresses.includes(address) ? address.replace(/\d+\.\d+$/, '') : null;
  const moved = present(server).addresses.find((each) => network !== null && each.startsWith(network));
  return {
    client: present(client),
    target: target.replace(address, moved ?? address),
    server: present(server),
  };
}

/** Whether the target may also lead to another project's service of the same name, so that a success is only luck. */
export function isAmbiguous({ client, target, server }: Question, containers: readonly Running[]): boolean {
  if (server === undefined) return false;
  const { name, project } = server.service;
  if (!target.startsWith(name) || target.includes(project)) return false;
  const { networks } = ownerOf(client, containers).service;
  const shared = networks.filter((network) => !PROJECT_NETWORKS.includes(network));
  return containers.some(
    ({ service }) =>
      service.name === name &&
      service.project !== project &&
      service.networks.some((network) => shared.includes(network)),
  );
}

function hostIn(target: string): string {
  return target.replace(/:\d+$/, '');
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
