/** An application of 15 services on three hosts, with an etcd cluster and Redis Sentinel, healthy or with one fault. */
import type { Applications, Connection, Container } from '../../src/api/applications.ts';
import { applicationsOf, connection, container, serviceEntry } from './sample-applications.ts';

/** The hosts of each service. */
const HOSTS: Readonly<Record<string, readonly number[]>> = {
  ...{ nginx: [0], haproxy: [0], web: [0, 2], api: [0, 1, 2], worker: [2], db: [1], backup: [0] },
  ...{ 'etcd-1': [0], 'etcd-2': [1], 'etcd-3': [2], 'redis-1': [0], 'redis-2': [1] },
  ...{ 'sentinel-1': [0], 'sentinel-2': [1], 'sentinel-3': [2] },
};
/** How the names of clients and servers begin, and the port. */
const USES = [
  ['nginx', 'web', 3000],
  ['nginx', 'haproxy', 80],
  ['haproxy', 'api', 8080],
  ['web', 'api', 8080],
  ['api', 'db', 5432],
  ['api', 'etcd', 2379],
  ['api', 'sentinel', 26379],
  ['api', 'redis-1', 6379],
  ['api', 'worker', 9000],
  ['worker', 'api', 8080],
  ['worker', 'db', 5432],
  ['backup', 'db', 5432],
  ['etcd', 'etcd', 2380],
  ['sentinel', 'sentinel', 26379],
  ['sentinel', 'redis', 6379],
  ['redis-2', 'redis-1', 6379],
] as const;

const KILLED = {
  kind: 'cause',
  code: 'container-stopped',
  text: 'shop-db-1 on host-b exited with code 137.',
  fix: '',
} as const;

/** The dead host is that of a troubled sample network of three hosts. */
export function samplePlatform(state: 'healthy' | 'killed db' | 'dead host'): Applications {
  const killed = {
    state: 'stopped',
    exitCode: 137,
    endedAt: new Date(Date.now() - 240_000).toISOString(),
  } as const;
  const containers = Object.entries(HOSTS).flatMap(([service, hosts]) =>
    hosts.map((host) =>
      container('shop', service, host, {
        ...(state === 'dead host' && host === 1 && { stale: true, unavailable: true }),
        ...(state === 'killed db' && service === 'db' && killed),
      }),
    ),
  );
  const of = (prefix: string): readonly Container[] =>
    containers.filter(({ service }) => service?.startsWith(prefix));
  const between = (client: Container, server: Container, port: number): readonly Connection[] => {
    const open = connection(client, server, port);
    if (server.stale && port === 5432) return [open, connection(client, server, port, 'no-reply')];
    if (server.state === 'running') return client === server || client.stale ? [] : [open];
    const lookup = {
      outcome: 'unresolved',
      protocol: 'udp',
      port: null,
      lookup: 'db',
      ageSeconds: 1,
    } as const;
    return [open, { ...open, ...lookup, server: { ...open.server, address: null }, cause: KILLED }];
  };
  const connections = USES.flatMap(([from, to, port]) =>
    of(from).flatMap((client) => of(to).flatMap((server) => between(client, server, port))),
  );
  const visits = of('nginx').map((nginx) => connection(null, nginx, 443));
  return {
    ...applicationsOf(containers, [...visits, ...connections]),
    services: [serviceEntry('backend', of('api'), 3)],
  };
}
