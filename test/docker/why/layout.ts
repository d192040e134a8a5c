/** Generates Compose applications as people write them, and the named networks that they use. Pure. */
import type { Random } from '../../../raft/sim/random.ts';
import { groupBy } from '../../../src/lib/collections/group-by.ts';
import { ALLOW_FROM } from '../../support/samples/restricted.ts';

export interface Layout {
  readonly networks: readonly NamedNetwork[];
  readonly services: readonly Service[];
}

export interface NamedNetwork {
  readonly name: string;
  readonly isInternal: boolean;
  /** Further options of `network create`. */
  readonly options: readonly string[];
}

export interface Service {
  readonly project: string;
  readonly name: string;
  /** It has one container on each. */
  readonly hosts: readonly string[];
  /** The keys of its networks in compose.yaml; none with `network_mode`. */
  readonly networks: readonly string[];
  /** The names that it has beside those from Compose. */
  readonly furtherNames: readonly string[];
  readonly publishedPort: number | null;
  /** Its other keys in compose.yaml. */
  readonly settings: ComposeService;
}

export interface ComposeFile {
  services: Record<string, ComposeService>;
  networks: Record<string, object>;
}

export interface ComposeService {
  networks?: Record<string, { aliases?: readonly string[]; ipv4_address?: string }>;
  network_mode?: string;
  labels?: object;
  [key: string]: unknown;
}

/** Every service but a sidecar responds on this port with its container and host. */
export const PORT = 80;
export const SHARED = 'tsflannel';

/** Docker orders a container's networks by name, and these sort before, between and after each other. */
const PROJECTS = ['auth', 'shop', 'wiki'];
const NETWORKS = ['apps', 'proxy', 'web', 'zone'];
const NETWORK_MODES = ['service:app', 'service:app', 'service:app', 'host', 'bridge'];
const LABELS = [
  'none',
  'app',
  `app:${PORT}`,
  'app:81',
  `app:70-${PORT}`,
  '*/*:81-90',
  `*/*:${PORT}`,
  '*, wiki/app',
  'auth/*, shop/*',
];

export function oneOf<T>(random: Random, items: readonly T[]): T {
  const item = random.pick(items);
  if (item === undefined) throw new Error('nothing to choose from');
  return item;
}

/** `exception` is an entry for `--allow-to`, with a port below 30. */
export function generateLayout(random: Random, hosts: readonly string[], exception: string): Layout {
  const projects = random.sample(PROJECTS, 2);
  // By the place of the network that lists them. There is no third.
  const listings = groupBy(projects, () => oneOf(random, [0, 0, 0, 1, 2]));
  const networks = random.sample(NETWORKS, 2).map((name, place) => ({
    name,
    isInternal: place > 0 && random.chance(0.5),
    options: [
      `--host-access=${random.chance(0.3)}`,
      ...generateRestrictions(random, { projects, exception, listed: listings.get(place) ?? [] }),
    ],
  }));
  const services = projects.flatMap((project, place) =>
    generateProject(random, { project, hosts, networks, firstPort: 8_000 + 10 * place }),
  );
  return { networks, services };
}

interface RestrictionOptions {
  readonly projects: readonly string[];
  readonly listed: readonly string[];
  readonly exception: string;
}

function generateRestrictions(
  random: Random,
  { projects, listed, exception }: RestrictionOptions,
): readonly string[] {
  const policy = oneOf(random, ['open', 'audit', 'enforce', 'enforce']);
  const clients = ['none', `${projects[0]}/app`, `${projects[1]}/*:${PORT}`, `${projects[1]}/*:${PORT}-90`];
  const target = oneOf(random, [exception, `${exception}-30`]);
  const narrower = policy === 'enforce' ? projects.map((project) => `${project}=${target}`) : ['none'];
  return [
    `--policy=${policy}`,
    `--allow-from=${oneOf(random, clients)}`,
    `--egress=${oneOf(random, ['all', 'audit', 'internet', 'internet'])}`,
    `--egress-projects=${listed.join() || 'none'}`,
    `--allow-to=${oneOf(random, [...narrower, target])}`,
  ];
}

interface ProjectOptions {
  readonly project: string;
  readonly hosts: readonly string[];
  readonly networks: readonly NamedNetwork[];
  readonly firstPort: number;
}

function generateProject(random: Random, options: ProjectOptions): readonly Service[] {
  const { project, hosts, networks, firstPort } = options;
  const [main = '', second = ''] = networks.map(({ name }) => name);
  const home = random.sample(hosts, 1);
  const inFront = [[main], [main, 'default'], [main, 'default'], [main, 'back'], [main, 'default', 'back']];
  const behind = [['default'], ['back'], [second], [second, 'back'], [SHARED], [SHARED, 'default']];
  const usual = [...inFront, [main, second], [main, SHARED]];
  // Most services of such a project are on the shared network too, as in the guide to Docker.
  const isOnShared = random.chance(0.4);

  function generateService(name: string, place: number): Service {
    const hostname = oneOf(random, [null, null, `${name}-node`, `${name}.${project}.test`]);
    const service = random.chance(0.25) ? `${name}-service` : null;
    const publishedPort = random.chance(0.35) ? firstPort + place : null;
    const labels = {
      ...(random.chance(0.3) && { [ALLOW_FROM]: oneOf(random, LABELS) }),
      ...(service && { 'io.tsflannel.service': service }),
    };
    return {
      project,
      name,
      hosts: oneOf(random, [home, home, home, hosts, random.sample(hosts, 1)]),
      networks:
        isOnShared && random.chance(0.7)
          ? ['default', SHARED]
          : oneOf(random, name === 'app' ? usual : [...usual, ...behind]),
      furtherNames: [hostname, service, aliasOf(name)].filter((each) => each !== null),
      publishedPort,
      settings: {
        labels,
        ...(hostname && { hostname }),
        ...(publishedPort && { ports: [`${oneOf(random, ['', '', '127.0.0.1:'])}${publishedPort}:${PORT}`] }),
      },
    };
  }

  const app = generateService('app', 0);
  const sidecar: Service = {
    ...app,
    name: 'sidecar',
    networks: [],
    furtherNames: [],
    publishedPort: null,
    settings: { network_mode: oneOf(random, NETWORK_MODES), command: 'sleep 3600' },
  };
  return [
    app,
    generateService('db', 1),
    generateService('redis', 2),
    ...(random.chance(0.6) ? [sidecar] : []),
  ];
}

/** A service has this alias on the last of its networks only. */
function aliasOf(service: string): string {
  return `${service}-alias`;
}

export function containerOf({ project, name }: Service): string {
  return `${project}-${name}-1`;
}

/** The compose.yaml of services of one project, for one host. */
export function composeFile({ networks }: Layout, services: readonly Service[], host: string): ComposeFile {
  const external = [SHARED, ...networks.map(({ name }) => name)].map((name) => [name, { external: true }]);
  return {
    services: Object.fromEntries(services.map((service) => [service.name, composeService(service, host)])),
    networks: { back: { internal: true }, ...Object.fromEntries(external) },
  };
}

function composeService(service: Service, host: string): ComposeService {
  const { name, networks, settings } = service;
  const endpoints = networks.map((key) => [key, { aliases: key === networks.at(-1) ? [aliasOf(name)] : [] }]);
  return {
    image: 'busybox',
    command: `nc -ll -p ${PORT} -e echo ${containerOf(service)}@${host}`,
    stop_signal: 'SIGKILL',
    ...(networks.length > 0 && { networks: Object.fromEntries(endpoints) }),
    ...settings,
  };
}
