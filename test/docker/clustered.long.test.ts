/**
 * Runs the files and commands of docs/guides/clustered.md with Debian's etcd, NATS, PostgreSQL, PgBouncer and Redis, and checks
 * what the guide says about them. Hosts a, b and c have Docker 28, 20.10 and 26, and c is behind a router. Only in the long run.
 */
import { randomUUID } from 'node:crypto';
import { expect, test } from 'vitest';
import { ClusteredGuide, HOSTS, section } from '../support/docker/clustered-guide.ts';
import type { DockerContainer } from '../support/docker/docker-engine.ts';
import { becomes, passes, until } from '../support/eventually.ts';
import { isBlocked, open } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

/** The hosts of the clients `api-a` and `api-b`, which belong to the Compose service shop/api. */
const CLIENT_HOSTS = ['a', 'b'];

const PGBOUNCER_INI = `[databases]
shop = host=primary user=shop password=change-me
[pgbouncer]
listen_addr = 127.0.0.1
auth_type = any
`;

let guide: ClusteredGuide;

useLab(async (lab) => {
  guide = await ClusteredGuide.prepare(lab);
  const options = [
    '--network shop --restart always --stop-signal KILL --env PGUSER=shop --env PGPASSWORD=change-me',
    '--label com.docker.compose.project=shop --label com.docker.compose.service=api',
    `--volume ${lab.directory}/certificates:/certificates --workdir /certificates`,
  ].join(' ');
  for (const on of CLIENT_HOSTS)
    await guide.shell(on, `docker run -d --name api-${on} ${options} programs sleep infinity`);
});

const memberName = (service: string, on: string): string => `${service}-${HOSTS.indexOf(on) + 1}`;

const member = (service: string, on: string): Promise<DockerContainer> =>
  guide.host(on).engine.container(memberName(service, on));

const inMember = (service: string, on: string, command: string): Promise<string> =>
  guide.shell(on, `docker exec ${memberName(service, on)} ${command}`);

const inClient = (on: string, command: string): Promise<string> =>
  guide.shell(on, `docker exec api-${on} ${command}`);

const sql = (on: string, statement: string): Promise<string> =>
  inMember('pg', on, `psql -Atc "${statement}"`);

/** Waits until a name leads from host b to exactly the members on these hosts. */
async function resolvesTo(name: string, service: string, hosts: readonly string[]): Promise<void> {
  const members = await Promise.all(hosts.map((on) => member(service, on)));
  await passes(name, async () => {
    const found = await inClient('b', `getent ahostsv4 ${name}`);
    expect(new Set(found.match(/^\S+/gm))).toEqual(new Set(members.map(({ address }) => address)));
  });
}

/** The hosts of the clients for which a command succeeds. The others must fail with this error. */
async function admittedClients(command: string, error: RegExp): Promise<readonly string[]> {
  const admitted: string[] = [];
  for (const on of CLIENT_HOSTS) {
    try {
      await inClient(on, command);
      admitted.push(on);
    } catch (failure) {
      expect(String(failure)).toMatch(error);
    }
  }
  return admitted;
}

async function etcdReplicates(): Promise<void> {
  const value = randomUUID();
  await passes('etcd replicates', async () => {
    await inMember('etcd', 'a', `etcdctl put probe ${value}`);
    for (const on of HOSTS) expect(await inMember('etcd', on, 'etcdctl get probe')).toContain(value);
  });
}

const natsGreeting = (server: string): string => `bash -c 'head -n 1 </dev/tcp/${server}/4222'`;

/** Waits until a subscriber at each server has a message that was published at each server. */
async function natsDelivers(): Promise<void> {
  for (const on of HOSTS)
    await passes(`NATS listens on ${on}`, () => inMember('nats', on, natsGreeting('127.0.0.1')));
  const servers = await Promise.all(HOSTS.map((on) => member('nats', on)));
  const clients = servers.map(({ namespace, address }) => {
    const client = { address, socket: open(namespace, '127.0.0.1', 4222), received: '' };
    client.socket.on('data', (data) => {
      client.received += data;
    });
    client.socket.write('CONNECT {"verbose":false}\r\nSUB > 1\r\n');
    return client;
  });
  try {
    await until('NATS delivers between all servers', () => {
      for (const { socket, address } of clients) socket.write(`PUB ${address} 0\r\n\r\n`);
      return clients.every(({ received }) =>
        servers.every(({ address }) => received.includes(`MSG ${address} `)),
      );
    });
  } finally {
    for (const { socket } of clients) socket.destroy();
  }
}

async function postgresReplicatesTo(standby: string): Promise<void> {
  const value = randomUUID();
  const insert = `psql --host primary -c "INSERT INTO probes VALUES ('${value}')"`;
  await passes('the primary accepts a write', () => inMember('pg', standby, insert));
  await passes('the standby has it', async () => expect(await sql(standby, 'TABLE probes')).toContain(value));
  expect(await sql(standby, 'SELECT pg_is_in_recovery()')).toBe('t');
}

async function poolersWrite(): Promise<void> {
  const insert = `psql --host 127.0.0.1 --port 6432 shop shop -c "INSERT INTO probes VALUES ('pooled')"`;
  for (const on of HOSTS)
    await passes(`PgBouncer on ${on} writes`, () => guide.shell(on, `docker exec pooler ${insert}`));
}

async function redisServes(): Promise<void> {
  // These keys belong to different shards.
  const writes = "sh -c 'for key in a b c; do timeout 5 redis-cli -c set $key 1; done'";
  for (const on of HOSTS)
    await passes(`Redis serves on ${on}`, async () =>
      expect(await inMember('redis', on, writes)).toBe('OK\nOK\nOK'),
    );
}

async function allClustersWork(standby: string): Promise<void> {
  await etcdReplicates();
  await natsDelivers();
  await postgresReplicatesTo(standby);
  await redisServes();
}

/** Recreates a member after an unrelated container has taken its address. */
async function recreateAtNewAddress(service: string, on: string): Promise<void> {
  const { address } = await member(service, on);
  await guide.shell(on, `cd ${service} && docker compose down`);
  const options = ['--network', 'shop', '--ip', address, '--stop-signal', 'KILL'];
  await guide.host(on).engine.runContainer(`unrelated-${randomUUID()}`, options);
  await guide.shell(on, `cd ${service} && docker compose up -d`);
}

test('etcd forms a cluster from the names of its members', async () => {
  await guide.follow(section('etcd'));
  await etcdReplicates();
});

test("a member's name leads to that member, tasks.NAME to all, and the short name to the local one", async () => {
  await resolvesTo('etcd-1', 'etcd', ['a']);
  await resolvesTo('tasks.etcd', 'etcd', HOSTS);
  await resolvesTo('etcd', 'etcd', ['b']);
});

test('NATS forms a cluster, and a client connects to tasks.nats', async () => {
  await guide.follow(section('NATS'));
  await natsDelivers();
  expect(await inClient('a', natsGreeting('tasks.nats'))).toContain('"cluster":"shop"');
});

test('a PostgreSQL standby follows the primary on another host', async () => {
  await guide.follow(section('PostgreSQL'));
  await sql('a', 'CREATE TABLE probes (value text)');
  await postgresReplicatesTo('b');
});

test('Redis forms a cluster at fixed addresses in the slices that network inspect lists', async () => {
  const listed = await guide.shell('a', 'tsflannel network inspect shop');
  const slices = HOSTS.map((on) => new RegExp(`^\\s*${on}\\s.*?([\\d.]+)\\.0/24`, 'm').exec(listed)?.[1]);
  expect(slices, listed).not.toContain(undefined);
  await guide.follow(section('Redis Cluster').replace(/10\.6\.(\d)/g, (_, place) => `${slices[place - 1]}`));
  await redisServes();
});

test('status reports no problem with these files', async () => {
  for (const on of HOSTS) await guide.host(on).agent.reportsOnly([]);
});

test("a reverse lookup gives NAME.NETWORK on the container's host, and the full name on others", async () => {
  for (const owner of HOSTS) {
    const { address } = await member('etcd', owner);
    for (const on of HOSTS) {
      const domain = on === owner ? 'shop' : `${owner}.tsflannel.internal`;
      const found = await inMember('nats', on, `getent hosts ${address}`);
      expect(found.split(/\s+/)).toEqual([address, `${memberName('etcd', owner)}.${domain}`]);
    }
  }
});

test.each([
  { names: 'api-a api-b', admitted: [] },
  { names: 'api-a.shop api-b.shop', admitted: ['a'] },
  { names: 'api-a.a.tsflannel.internal api-b.b.tsflannel.internal', admitted: ['b'] },
  { names: 'api-a.shop api-b.b.tsflannel.internal', admitted: ['a', 'b'] },
  { names: 'samenet', admitted: ['a', 'b'] },
])('pg_hba.conf on a with $names admits the clients on $admitted', async ({ names, admitted }) => {
  const lines = names.split(' ').map((name) => `host all,replication all ${name} scram-sha-256\n`);
  guide.writeEverywhere('pg/pg_hba.conf', `local all all trust\n${lines.join('')}`);
  await sql('a', 'SELECT pg_reload_conf()');
  await becomes(
    'the admitted clients',
    () => admittedClients('psql --host pg-1 --list', /no pg_hba.conf entry/),
    admitted,
  );
});

test.each([
  { name: 'api-a', admitted: ['a'] },
  { name: 'api-b', admitted: ['b'] },
  { name: '*.shop', admitted: ['a'] },
  { name: '*.shop.tsflannel.internal', admitted: [] },
])('etcd on a accepts a peer certificate for $name from $admitted', async ({ name, admitted }) => {
  // One self-signed certificate serves as the CA, the server's and the peer's.
  const request = 'openssl req -x509 -newkey ed25519 -nodes -subj /CN=peer -keyout key -out cert';
  await inClient('a', `${request} -addext 'subjectAltName=DNS:secure,DNS:${name}'`);
  const server = [
    'docker run -d --name secure --network shop --volumes-from api-a --workdir /certificates',
    'quay.io/coreos/etcd:v3.5.16 etcd --data-dir /data --listen-peer-urls https://0.0.0.0:2380',
    '--initial-advertise-peer-urls https://secure:2380 --initial-cluster default=https://secure:2380',
    '--peer-client-cert-auth --peer-trusted-ca-file cert --peer-cert-file cert --peer-key-file key',
  ];
  const connect = 'curl -fsS --http1.1 --cacert cert --cert cert --key key https://secure:2380/version';
  await guide.shell('a', server.join(' '));
  try {
    await passes('etcd accepts itself', () => guide.shell('a', `docker exec secure ${connect}`));
    await passes('b knows the server', () => inClient('b', 'getent hosts secure'));
    expect(await admittedClients(connect, /curl: \((52|55|56)\)/)).toEqual(admitted);
    await becomes(
      "etcd's log",
      () => guide.shell('a', 'docker logs secure 2>&1'),
      /does not match any of DNSNames/,
    );
  } finally {
    await guide.shell('a', 'docker rm --force secure');
  }
});

test('on an enforced network, a client needs the entry, which opens only the client port', async () => {
  await guide.shell('a', 'tsflannel network update shop --policy enforce');
  const { namespace } = await guide.host('a').engine.container('api-a');
  expect(await isBlocked(namespace, (await member('etcd', 'b')).address, 2379)).toBe(true);
  const override = /```yaml\n(.*?)```/s.exec(section('On a restricted network'))?.[1] ?? '';
  guide.writeEverywhere('etcd/compose.override.yaml', override);
  for (const on of HOSTS) await guide.shell(on, 'cd etcd && docker compose up -d');
  await passes('the client reads', () => inClient('a', 'etcdctl --endpoints etcd-2:2379 get greeting'));
  expect(await isBlocked(namespace, (await member('etcd', 'b')).address, 2380)).toBe(true);
});

test('members find one that is recreated at a new address, without any entry for each other', async () => {
  // With frequent attempts, the standby is connecting at the moment when the primary loses its address.
  await sql('b', 'ALTER SYSTEM SET wal_retrieve_retry_interval = 50');
  await sql('b', 'SELECT pg_reload_conf()');
  await Promise.all([
    recreateAtNewAddress('pg', 'a'),
    recreateAtNewAddress('etcd', 'b'),
    recreateAtNewAddress('nats', 'c'),
  ]);
  await allClustersWork('b');
});

test('a drain moves no role, and takes members out of tasks.NAME only', async () => {
  const report = await guide.shell('a', 'tsflannel member drain 2>&1');
  expect(report).toMatch(/Still in use.*pg-1\s\([^)]*primary/s);
  expect(await inMember('pg', 'b', `psql --host primary -Atc 'SELECT pg_is_in_recovery()'`)).toBe('f');
  await resolvesTo('etcd-1', 'etcd', ['a']);
  await resolvesTo('tasks.etcd', 'etcd', ['b', 'c']);
  await guide.shell('a', 'tsflannel member resume');
});

test('PgBouncer on each host writes to the primary', async () => {
  guide.writeEverywhere('pgbouncer/pgbouncer.ini', PGBOUNCER_INI);
  // The Compose labels let it through the policy, as a container of the database's own project.
  await guide.everywhere(`docker run -d --name pooler --network shop --stop-signal KILL --user postgres \\
    --label com.docker.compose.project=pg --label com.docker.compose.service=pooler \\
    --volume ~/pgbouncer/pgbouncer.ini:/pgbouncer.ini programs pgbouncer /pgbouncer.ini`);
  await poolersWrite();
});

test('the switchover keeps every row, PgBouncer follows it, and the drained members stay in their clusters', async () => {
  const rows = await sql('a', 'TABLE probes');
  await guide.follow(section('Move the primary before a drain'));
  expect(await sql('b', 'TABLE probes')).toBe(rows);
  await poolersWrite();
  await allClustersWork('a');
  const report = await guide.shell('a', 'tsflannel member drain 2>&1');
  expect(report).toMatch(/Still in use.*etcd-1.*nats-1.*pg-1.*redis-1/s);
  expect(report).not.toContain('primary');
  await guide.shell('a', 'tsflannel member resume');
});

test('the clusters work after a restart of every agent', async () => {
  for (const on of HOSTS) await guide.host(on).agent.restart();
  await allClustersWork('a');
});

test('the clusters return after Docker restarts on all hosts at once', async () => {
  await Promise.all(HOSTS.map((on) => guide.restartDocker(on)));
  await allClustersWork('a');
});

test("another container can take a stopped member's fixed address", async () => {
  const { address } = await member('redis', 'b');
  await guide.shell('b', 'docker stop redis-2');
  await guide.host('b').engine.runContainer('other', ['--network', 'shop', '--ip', address]);
  await expect(guide.shell('b', 'docker start redis-2')).rejects.toThrow('Address already in use');
});

test('Redis follows one member to a new address, but not all at once', async () => {
  const moveTo = (last: number): string =>
    `cd redis && sed -i '/^ADDRESS/s/[0-9]*$/${last}/' .env && docker compose up -d`;
  await guide.shell('b', moveTo(201));
  await redisServes();
  await guide.everywhere('cd redis && docker compose down');
  await guide.everywhere(moveTo(202));
  for (const on of HOSTS)
    await passes(`${on} has lost both peers`, async () => {
      const state = await inMember('redis', on, 'redis-cli cluster nodes');
      expect(state.match(/master,fail/g)).toHaveLength(2);
    });
  await becomes('a read', () => inMember('redis', 'a', 'redis-cli get b'), /CLUSTERDOWN/);
});
