/** Applications of any size for the web UI, on the hosts of sample-network.ts. */
import type { Applications, Connection, ConnectionEnd, Container } from '../../src/api/applications.ts';
import type { ServiceEntry } from '../../src/api/networks.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import { hostRef } from './sample-network.ts';

export const LAST_SEEN = '2026-03-04T10:42:07Z';
const EXTERNAL: ConnectionEnd = { kind: 'external', node: null, name: null, address: toIp('192.0.2.9') };

let addresses = 0;

export function container(
  project: string | null,
  service: string,
  host: number,
  more: Partial<Container> & { network?: string } = {},
): Container {
  const { network = 'production', ...rest } = more;
  const address = toIp(`10.6.${host}.${2 + (addresses++ % 250)}`);
  const name = rest.name ?? (project === null ? service : `${project}-${service}-1`);
  return {
    node: hostRef(host),
    name,
    id: '3f9c1b7e52ad',
    image: `registry.example/${service}:1.4`,
    project,
    service: project === null ? null : service,
    state: 'running',
    health: null,
    exitCode: null,
    networks: [{ name: network, kind: 'named', addresses: [address], names: [service, name] }],
    ports: [],
    stale: false,
    ...rest,
  };
}

/** Null stands for an external address. */
export function connection(
  client: Container | null,
  server: Container | null,
  port: number,
  outcome: Connection['outcome'] = 'established',
): Connection {
  const end = (each: Container | null): ConnectionEnd =>
    each === null
      ? EXTERNAL
      : {
          kind: 'container',
          node: each.node,
          name: each.name,
          address: each.networks[0]?.addresses[0] ?? null,
        };
  const ageSeconds = outcome === 'established' ? null : 2;
  return {
    client: end(client),
    server: end(server),
    protocol: 'tcp',
    port,
    publishedPort: null,
    outcome,
    count: 4,
    ageSeconds,
  };
}

/** A service address. The first `active` containers get new connections. */
export function serviceEntry(name: string, containers: readonly Container[], active: number): ServiceEntry {
  const replicas = containers.flatMap(({ node, name, networks }, at) =>
    (networks[0]?.addresses ?? []).map((address) => ({ node, name, address, active: at < active })),
  );
  return { name, network: 'production', address: toIp('10.6.255.2'), project: null, replicas };
}

export function applicationsOf(
  containers: readonly Container[],
  connections: readonly Connection[] = [],
): Applications {
  const hosts = [...new Map(containers.map((each) => [each.node.id, each])).values()].map(
    ({ node, stale }) => ({
      ...node,
      state: stale ? ('unreachable' as const) : ('ok' as const),
      lastSeen: stale ? LAST_SEEN : null,
      truncated: false,
      warnings: [],
      hidesBridgeTraffic: false,
    }),
  );
  return { hosts, containers, connections, truncated: false, restricted: false };
}

/** The services of a shop with their replicas and the ports that they serve, and who uses which. */
const SERVICES = {
  proxy: [1, 443],
  web: [3, 3000],
  api: [2, 8080],
  worker: [2, 0],
  db: [1, 5432],
  cache: [1, 6379],
  search: [1, 9200],
  queue: [1, 5672],
} as const;
type Name = keyof typeof SERVICES;
const USES: readonly (readonly [Name, Name])[] = [
  ['proxy', 'web'],
  ['web', 'api'],
  ['web', 'cache'],
  ['api', 'db'],
  ['api', 'search'],
  ['api', 'queue'],
  ['worker', 'queue'],
  ['worker', 'db'],
];

export interface ShopOptions {
  readonly hosts: number;
  /** How many shops there are, and how many times the usual 12 containers each has. */
  readonly shops?: number;
  readonly scale?: number;
  /** Adds the faults of a troubled sample network, a stopped and an unhealthy container, and a drop between networks. */
  readonly isTroubled?: boolean;
}

export function sampleShops({ hosts, shops = 1, scale = 1, isTroubled = false }: ShopOptions): Applications {
  const containers: Container[] = [];
  const connections: Connection[] = [];
  const isCut = ({ node }: Container): boolean => isTroubled && Number.parseInt(node.id, 16) >= hosts - 2;
  for (let shop = 0; shop < shops; shop++) {
    const project = shop === 0 ? 'shop' : `shop-${shop + 1}`;
    const network = shop === 0 ? 'production' : `tenant-${shop + 1}`;
    for (const [service, [replicas]] of Object.entries(SERVICES))
      for (let replica = 1; replica <= replicas * scale; replica++) {
        const host = (shop * 7 + (containers.length % 6)) % hosts;
        const lost = host === hosts - 2 && { stale: true, unavailable: true };
        const trouble: Partial<Container> = {
          ...lost,
          ...(service === 'web' && replica === 2 && { health: 'unhealthy' }),
          ...(service === 'cache' && { state: 'stopped', exitCode: 137 }),
        };
        const own = isTroubled && (shop === 0 ? trouble : lost);
        containers.push(
          container(project, service, host, { name: `${project}-${service}-${replica}`, network, ...own }),
        );
      }
    const of = (service: Name): readonly Container[] =>
      containers.filter((each) => each.project === project && each.service === service);
    for (const proxy of of('proxy')) connections.push(connection(null, proxy, 443));
    for (const [from, to] of USES)
      for (const client of of(from).filter(({ stale }) => !stale))
        for (const server of of(to).slice(0, 3)) {
          const isLost =
            server.state === 'stopped' ||
            ((isCut(client) || isCut(server)) && client.node.id !== server.node.id);
          connections.push(connection(client, server, SERVICES[to][1], isLost ? 'no-reply' : 'established'));
        }
  }
  const [grafana, prometheus] = ['grafana', 'prometheus'].map((service, host) =>
    container('telemetry', service, host, { network: 'telemetry' }),
  ) as [Container, Container];
  const db = containers.find(({ service }) => service === 'db') ?? null;
  connections.push(connection(null, grafana, 3000), connection(grafana, prometheus, 9090));
  if (isTroubled) connections.push(connection(grafana, db, 5432, 'dropped'));
  return applicationsOf([...containers, grafana, prometheus], connections);
}

/** Eight small applications, each with a database on its own network. `stopped` names one whose database is down. */
export function sampleHomeServer(stopped: string | null = null): Applications {
  const containers: Container[] = [];
  const connections: Connection[] = [];
  const projects = ['blog', 'chat', 'files', 'git', 'music', 'photos', 'recipes', 'wiki'];
  for (const [at, project] of projects.entries()) {
    const host = at % 3;
    const isDown = project === stopped;
    const network = `${project}_default`;
    const app = container(project, 'app', host);
    const cache = container(project, 'cache', host, { network });
    const db = container(project, 'db', host, {
      network,
      ...(isDown && { state: 'stopped', exitCode: 137 }),
    });
    const own = container(project, 'app', host, { network }).networks;
    containers.push({ ...app, networks: [...app.networks, ...own] }, cache, db);
    connections.push(
      connection(null, app, 8080),
      connection(app, cache, 6379),
      connection(app, db, 5432, isDown ? 'no-reply' : 'established'),
    );
  }
  return applicationsOf(containers, connections);
}
