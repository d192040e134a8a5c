/**
 * What the reports say about containers with further networks, namesakes and replicas, and that their advice
 * works. Host a has Docker 28, b has 20.10, and c has 26.
 */
import { expect, test } from 'vitest';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { becomes, passes } from '../support/eventually.ts';
import { containing } from '../support/expected.ts';
import type { Named } from '../support/lab/cluster.ts';
import { Namespace } from '../support/lab/namespace.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { composeLabels, labelOptions } from '../support/samples/restricted.ts';

const SERVE = ['busybox', 'nc', '-ll', '-p', '80', '-e', 'echo'];

let host: Named<GuideHost>;

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER);
  // The router responds from the address that faces the client.
  host('c').agent.host.resolvConf('nameserver 10.99.2.1\n');
  new Namespace('router', `${lab.prefix}-router`).start([...SERVE, 'router']);
  host('a').agent.host.start([...SERVE, 'host']);
  for (const network of ['web', 'proxy', 'bus']) await output(`network create ${network} --timeout 60s`);
});

/** Starts the container PROJECT-SERVICE as Compose would, in place of any with that name. */
async function run(on: string, name: string, networks: readonly string[], options = ''): Promise<void> {
  const [project = '', service = ''] = name.split('-');
  const [first, ...others] = networks;
  const labels = labelOptions(composeLabels(project, service)).join(' ');
  const steps = [
    `docker create --name ${name} --network ${first} --network-alias ${service} ${labels} ${options} ${SERVE.join(' ')} ${name}@${on}`,
    ...others.map((network) => `docker network connect --alias ${service} ${network} ${name}`),
    `docker start ${name}`,
  ];
  await host(on).shell(`docker rm -f ${name}; ${steps.join(' && ')}`);
  await says(`why ${name}:80 --from ${name}.${on}`, /^works/);
}

/** Who responds; empty if nobody does. */
async function responder(on: string, client: string, target: string): Promise<string> {
  return (await host(on).shell(`docker exec ${client} busybox timeout 3 nc ${target} 80 || true`)).trim();
}

/** The output of a command on host a, as one line without the signs of comments. */
async function output(command: string): Promise<string> {
  const { stdout, stderr } = await host('a').agent.cli(command.split(' '));
  return `${stdout}${stderr}`.replace(/[\s#]+/g, ' ');
}

function says(command: string, words: string | RegExp): Promise<string> {
  return becomes(command, () => output(command), containing(words));
}

test('--egress lists the containers of all hosts that still reach the LAN or their host', async () => {
  await host('c').shell('docker network create blog_default');
  await host('a').shell('docker network create --internal --subnet 172.30.0.0/24 shop_default');
  await run('c', 'blog-app', ['web', 'blog_default']);
  await run('a', 'shop-app', ['web', 'shop_default']);
  await run('a', 'solo-app', ['web']);
  const rows =
    'HOW a shop-app reaches its host through shop_default c blog-app reaches the LAN through blog_default --';
  expect(await output('network update web --egress internet --timeout 60s')).toContain(rows);
  expect(await output('network inspect web')).toContain(rows);
  await host('a').agent.reports('egress-bypassed', /their host .* shop-app/);

  for (const [on, client, target, expected] of [
    ['c', 'blog-app', ROUTER, 'router'],
    ['a', 'shop-app', '172.30.0.1', 'host'],
    ['a', 'shop-app', ROUTER, ''],
  ] as const) {
    expect(await responder(on, client, target)).toBe(expected);
    await says(`why ${target}:80 --from ${client}`, expected ? /^works/ : /^cause: .* only the internet/);
  }
});

test("a restricted named network in place of the project's own ends that", async () => {
  await host('c').agent.reports('egress-bypassed');
  await output('network create blog --egress internet --timeout 60s');
  await run('c', 'blog-app', ['web', 'blog']);
  expect(await responder('c', 'blog-app', ROUTER)).toBe('');
  await host('c').agent.reportsNo('egress-bypassed');
});

test("a namesake that hides a project's own container is named, and not suggested as a permission", async () => {
  await host('a').shell('docker network create wiki_default');
  await run('a', 'auth-redis', ['proxy']);
  await run('a', 'wiki-redis', ['wiki_default']);
  await run('a', 'wiki-app', ['proxy', 'wiki_default']);
  await host('a').agent.reports('name-shadowed');
  expect(await output('network update proxy --policy audit --timeout 60s')).toContain(
    'instead of wiki-redis',
  );
  expect(await responder('a', 'wiki-app', 'redis')).toBe('auth-redis@a');
  await says('why redis:80 --from wiki-app', /^works: .* leads to auth-redis, and not to .* wiki-redis/);
  expect(await says('connections --suggest', 'instead of wiki-redis')).not.toContain('allow-from');

  await output('network update proxy --policy enforce --timeout 60s');
  const { fix } = await host('a').agent.reports('name-leads-to-forbidden', { fix: /Use \S+,/ });
  await says('why redis:80 --from wiki-app', fix);
  expect(await responder('a', 'wiki-app', /Use (\S+),/.exec(fix)?.[1] ?? '')).toBe('wiki-redis@a');
});

test('IPv6, the gateway priority and links each change where a name leads', async () => {
  const { shell } = host('a');
  const leadsTo = async (name: string, server: string): Promise<void> => {
    expect(await responder('a', 'mall-app', name)).toBe(`${server}@a`);
    await says(`why ${name}:80 --from mall-app`, `works: ${server} `);
  };
  await shell('docker network create first && docker network create --ipv6 second');
  await run('a', 'one-db', ['first']);
  await run('a', 'two-db', ['second']);
  await run('a', 'mall-app', ['bus', 'first', 'second']);
  await leadsTo('db', 'two-db');
  await shell('docker network disconnect first mall-app');
  await shell('docker network connect --gw-priority 1 --link one-db:store first mall-app');
  await leadsTo('store', 'one-db');
  await says('why db:80 --from mall-app', 'works: one-db ');
  const { address } = await host('a').engine.container('one-db');
  expect(await shell('docker exec mall-app nslookup -type=a db.')).toContain(address);
});

test('the rules of Docker and of the administrator count for local networks, the host and the LAN', async () => {
  const { shell, agent } = host('a');
  await shell('docker network create -o com.docker.network.bridge.enable_icc=false mute');
  await shell(
    `for name in one two; do docker run -d --name $name --network mute ${SERVE.join(' ')} $name; done`,
  );
  await says('why one:80 --from one', /^works/);
  const rule = '-i br-+ ! -d 172.16.0.0/12 -p tcp -j DROP';
  await shell(`iptables -I INPUT ${rule} && iptables -I DOCKER-USER ${rule}`);
  expect(await responder('a', 'one', 'two')).toBe('');
  await says('why two:80 --from one', /^cause: Network mute has enable_icc=false/);
  for (const target of [agent.host.address, ROUTER]) {
    expect(await responder('a', 'one', target)).toBe('');
    await says(`why ${target}:80 --from one`, /^cause: A firewall rule on a/);
  }
  await shell(`iptables -D INPUT ${rule} && iptables -D DOCKER-USER ${rule}`);
});

test("a container's own route or tunnel gives no verdict", async () => {
  const { engine } = host('a');
  const gateway = await engine.container('wiki-redis');
  await (await engine.container('wiki-app')).namespace.ip(`route add ${ROUTER} via ${gateway.address}`);
  await says(`why ${ROUTER}:80 --from wiki-app`, /^unknown: wiki-app has a route or device/);
  await says(`why ${ROUTER}:80 --from wiki-redis`, /^works/);
  await gateway.namespace.configure([
    'link add vpn0 up type veth peer name vpn1',
    'link set vpn1 up',
    'route add default dev vpn0 table 52',
    `rule add to ${ROUTER} table 52`,
  ]);
  expect(await responder('a', 'wiki-redis', ROUTER)).toBe('');
  await says(`why ${ROUTER}:80 --from wiki-redis`, /^unknown: wiki-redis has a route or device/);
});

test('a short name that hides replicas comes with the names that list all', async () => {
  for (const on of ['a', 'c']) await run(on, 'bus-nats', ['bus'], '--label io.tsflannel.service=queue');
  const advice = await says('why nats:80 --from bus-nats.a', /^works: .* hides 1 replica on c/);
  const [, ...names] = /use (\S+) or (\S+)\./.exec(advice) ?? [];
  expect(names).toHaveLength(2);
  for (const name of names) {
    await passes('the name has both replicas', async () => {
      const response = await host('a').shell(`docker exec bus-nats nslookup -type=a ${name}.`);
      expect(response.match(/Address: 10\./g)).toHaveLength(2);
    });
    expect(await says(`why ${name}:80 --from bus-nats.a`, /^works/)).not.toContain('hides');
  }
});

test('a replica that survives its stop signal is named until it is restarted', async () => {
  await host('c').shell('docker kill --signal TERM bus-nats');
  await says('why queue:80 --from bus-nats.a', 'bus-nats on c got its stop signal and still runs');
  await host('c').shell('docker restart -t 0 bus-nats');
  await says('why queue:80 --from bus-nats.a', /^works(?!.*stop signal)/);
});

test('a hostname with a dot resolves on other hosts once it is an alias', async () => {
  await run('c', 'bus-rabbit', ['bus'], '--hostname one.rabbit.test');
  const advice = await says('why one.rabbit.test:80 --from bus-nats.a', /^cause: .* hostname of bus-rabbit/);
  expect(await responder('a', 'bus-nats', 'one.rabbit.test')).toBe('');
  await says('why one.rabbit.test:80 --from bus-nats.c', /^works/);
  await run(
    'c',
    'bus-rabbit',
    ['bus'],
    `--hostname one.rabbit.test ${/--network-alias [\w.]+/.exec(advice)?.[0]}`,
  );
  await passes('the alias resolves', async () =>
    expect(await responder('a', 'bus-nats', 'one.rabbit.test')).toBe('bus-rabbit@c'),
  );
});

test.for([
  { on: 'a', resolver: 'a neighbour', address: '172.29.0.2' },
  { on: 'b', resolver: 'the host', address: '172.29.0.1' },
])('$resolver as the resolver on an internal Docker network gives no verdict', async ({ on, address }) => {
  await host(on).shell('docker network create --internal --subnet 172.29.0.0/24 mail_back');
  await run(on, 'mail-dns', ['mail_back']);
  await run(on, 'mail-app', ['bus', 'mail_back'], `--dns ${address}`);
  expect(await responder(on, 'mail-app', 'bus-rabbit')).toBe('');
  await says(
    `why bus-rabbit:80 --from mail-app.${on}`,
    /^unknown: .* past tsflannel.* without its own resolver/,
  );

  await run(on, 'mail-app', ['bus', 'mail_back']);
  await becomes('the responder', () => responder(on, 'mail-app', 'bus-rabbit'), 'bus-rabbit@c');
  await says(`why bus-rabbit:80 --from mail-app.${on}`, /^works/);
});
