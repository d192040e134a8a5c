/**
 * Service addresses with real Docker, Compose and nginx on three hosts. Host a has the proxy, and host c is behind a router,
 * so it is reached through VXLAN. The long run adds Docker 20.10 on host a, and a client that never pauses.
 */
import type { Socket } from 'node:dgram';
import { once } from 'node:events';
import { text } from 'node:stream/consumers';
import { describe, expect, test } from 'vitest';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { discover, runPrometheus, runWebServer } from '../support/docker/discovery.ts';
import { type DockerContainer, ENGINES } from '../support/docker/docker-engine.ts';
import { Load, request, writeShop } from '../support/docker/shop.ts';
import { whySays } from '../support/docker/why.ts';
import { becomes, eventually, passes, until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { refuses, writeTools } from '../support/lab/firewall-tools.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { bind, isBlocked, open } from '../support/lab/sockets.ts';
import { surviveStraySegments } from '../support/lab/stray-segment.ts';
import { useLab } from '../support/lab/use-lab.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const HOSTS = ['a', 'b', 'c'];
const LABEL = 'io.tsflannel.service';
const BR_NETFILTER = 'net.bridge.bridge-nf-call-iptables';

/** The newest engine runs with containerd's image store, which is the default from Docker 29 on. */
const variants = ENGINES.flatMap((engine) => {
  const isNewest = engine === ENGINES.at(-1);
  if (!isNewest && !(LONG && engine.release === 'bookworm')) return [];
  return { engine: { ...engine, hasContainerdStore: isNewest }, version: engine.version };
});

describe.each(variants)('services on Docker $version', ({ engine }) => {
  let host: Named<GuideHost>;
  let proxy: DockerContainer;
  let address: string;

  useLab(async (lab) => {
    writeShop(lab.directory);
    host = await composeHosts(lab, engine, ROUTER);
    await host('a').shell('tsflannel network create shop --timeout 60s');
  });

  test('the engine has the intended image store', async () => {
    const status = await host('a').shell("docker info --format '{{.DriverStatus}}'");
    expect(status.includes('io.containerd.snapshotter')).toBe(engine.hasContainerdStore);
  });

  const compose = (on: string, line: string): Promise<string> =>
    host(on).shell(`HOST=${on} DRAINS=yes docker compose ${line}`);
  const table = (on: string): Promise<string> => host(on).shell('nft list table ip tsflannel-services');
  const problems = async (on: string): Promise<string> =>
    (await host(on).agent.status()).problems
      .flatMap(({ code, text, fix }) => (code.startsWith('service') ? `${text} ${fix}` : []))
      .join('\n');

  const replicas = (): Promise<Namespace[]> =>
    Promise.all(HOSTS.map(async (on) => (await host(on).engine.container('shop-api-1')).namespace));

  /** Waits until `why` on host b, for the proxy, and `connections` on host a both give this cause for the proxy's `attempt`. */
  async function isDiagnosed(target: string, cause: RegExp, attempt: () => Promise<unknown>): Promise<void> {
    await passes(`connections says ${cause}`, async () => {
      await attempt();
      const { connections } = await host('a').agent.ask('applications', { withConnections: true });
      const causes = connections.flatMap(({ cause }) => (cause ? `${cause.code}: ${cause.text}` : []));
      expect(causes).toContainEqual(expect.stringMatching(cause));
    });
    await whySays(host('b').agent, `${target} --from proxy`, cause);
  }

  const lookUp = (names: string) => (): Promise<string> =>
    host('a').shell(
      `docker exec -e RES_OPTIONS='timeout:1 attempts:1' shop-proxy-1 getent ahostsv4 ${names} || true`,
    );

  async function responses(from: Namespace, count: number): Promise<readonly (readonly string[])[]> {
    const all = [];
    while (all.length < count) all.push(await request(from, address, 3000));
    return all;
  }

  /** Waits until new connections reach the replicas of exactly these hosts. */
  function reaches(hosts: string, from: Namespace = proxy.namespace): Promise<void> {
    return passes(`connections reach ${hosts}`, async () => {
      const reached = new Set<string | undefined>();
      // A paused replica that is not withdrawn yet accepts a connection and never responds.
      for (let count = 0; count < 50 && !reached.has('timeout'); count++)
        reached.add((await request(from, address, 3000, 1_000))[0]);
      expect([...reached].sort().join(' ')).toBe(hosts);
    });
  }

  test('without the label, no host has a table or route for services', async () => {
    await compose('a', 'up -d unrelated');
    await until(
      'it has a name',
      async () => (await host('b').agent.ask('names', { name: 'unrelated' })).length > 0,
    );
    expect(await host('a').shell('nft list tables; ip route')).not.toMatch(/services|dev lo/);
  });

  test('a created container gives the name an address, at which connections are refused at once', async () => {
    await compose('b', 'create api');
    await until(
      'the name exists',
      async () => (await host('a').agent.ask('names', { name: 'backend' })).length > 0,
    );
    await compose('a', 'up -d proxy');
    proxy = await host('a').engine.container('shop-proxy-1');
    const names = [
      'backend',
      ...['', 'shop.', 'shop.project.'].map((part) => `backend.${part}tsflannel.internal`),
    ];
    const found = await eventually('the names', () =>
      host('a').shell(`docker exec shop-proxy-1 getent hosts ${names.join(' ')}`),
    );
    address = found.split(/\s/)[0] ?? '';
    expect([address, found.split(address).length - 1]).toEqual([
      expect.stringMatching(/^10\.6\.0\./),
      names.length,
    ]);
    await passes('a reset', async () =>
      expect(await request(proxy.namespace, address, 3000)).toEqual(['ECONNREFUSED']),
    );
    await isDiagnosed('backend:3000', /^no-replica: .* shop-api-1 on b is not running/, () =>
      request(proxy.namespace, address, 3000),
    );
    expect(await host('a').agent.refused(['ping', 'backend'])).toMatchObject({ code: 'no-replica' });
    await expect(host('a').agent.ask('serviceRemove', { service: 'backend', yes: false })).rejects.toThrow(
      'still has containers: shop-api-1 on b',
    );
  });

  test.each([0, 1])(
    'with br_netfilter at %i, three replicas share the connections, also their own, which survive stray segments',
    async (value) => {
      await host('a').agent.host.sysctl(BR_NETFILTER, value);
      await Promise.all(HOSTS.map((on) => compose(on, 'up -d api')));
      await reaches('a b c');
      const all = await responses(proxy.namespace, 300);
      for (const on of HOSTS) {
        const served = all.filter(([name]) => name === on);
        expect(served.length).toSatisfy((count: number) => count >= 60 && count <= 135);
        const source = on === 'a' && value === 0 ? '10.6.1.1' : proxy.address;
        expect(new Set(served.map(([, seen]) => seen))).toEqual(new Set([source]));
      }
      await reaches('a b c', (await host('a').engine.container('shop-api-1')).namespace);
      await surviveStraySegments(proxy.namespace, address, await replicas());
    },
  );

  test('commands show the service with its address and replicas', async () => {
    const { shell, agent } = host('a');
    const row = new RegExp(`backend +shop +${address} +(shop-api-1@[abc]\\s+){3}`);
    for (const command of [
      'service ls',
      'network inspect shop',
      'names backend',
      'ps backend',
      'why backend:3000',
    ])
      await passes(command, async () => expect(`${await shell(`tsflannel ${command}`)}\n`).toMatch(row));
    await becomes('the name', () => agent.ask('names', { name: 'backend' }), [
      { kind: 'service', confirmed: true },
    ]);
    await passes('each replica has one line', async () => {
      const { connections } = await agent.ask('applications', { withConnections: true });
      const lines = connections
        .filter(({ client, outcome }) => client.name === 'shop-proxy-1' && outcome === 'established')
        .filter(({ port }) => port === 3000)
        .map(({ service, server, publishedPort }) => [service, server.node?.name, publishedPort]);
      expect(lines).toEqual(HOSTS.map((on) => ['backend', on, null]));
    });
  });

  test('no host balances to a drained one when the call returns, and its connections stay', async () => {
    // That set protects established connections.
    const choices = async (on: string) => (await table(on)).replace(/set tsf-replicas \{[^}]*\}/, '');
    const { agent, engine } = host('b');
    const replica = (await engine.container('shop-api-1')).address;
    const established = Array.from({ length: 50 }, () => open(proxy.namespace, address, 3000));
    await Promise.all(established.map((socket) => once(socket, 'connect')));

    const change = await agent.ask('memberDrain', { node: null, drained: true });
    expect(change).toMatchObject({ withdrawn: ['shop-api-1'], remaining: [], unconfirmed: [] });
    for (const rules of await Promise.all(HOSTS.map(choices))) expect(rules).not.toContain(replica);
    for (const socket of established) socket.write('GET / HTTP/1.0\r\n\r\n');
    expect(await Promise.all(established.map(text))).toContainEqual(expect.stringContaining('\r\n\r\nb '));

    await host('a').agent.ask('memberDrain', { node: 'b', drained: false });
    for (const rules of await Promise.all(HOSTS.map(choices))) expect(rules).toContain(replica);
  });

  test('why and connections name a wrong port, and a paused, killed or removed container', async () => {
    const { engine, shell } = host('c');
    const db = await engine.runContainer('db', ['--network', 'shop', '--network-alias=db.example.test']);
    await isDiagnosed('db:81', /^port-closed: .* on c .* port 81/, () =>
      request(proxy.namespace, db.address, 81),
    );
    // The shortcut records a refusal in its own map. It leaves a connection to a replica to the rules.
    const replica = (await host('b').engine.container('shop-api-1')).address;
    await request(proxy.namespace, replica, 81);
    const record = await host('a').shell('nft list set ip tsflannel-networks tsf-refusals');
    expect(record).toContain(`${proxy.address} . ${replica} . 81`);
    await shell('docker pause db');
    await whySays(host('a').agent, 'db', 'container-paused: db on c is paused.');
    await shell('docker kill db');
    const killed = /^container-stopped: db on c exited with code 137, \d+ \w+ ago/;
    await isDiagnosed('db:80', killed, lookUp('db'));
    await whySays(host('a').agent, `${db.address}:80`, killed);
    for (const name of ['db.shop.network.tsflannel.internal', 'db.example.test']) {
      await whySays(host('a').agent, `${name} --from proxy`, killed);
    }
    await shell('docker rm db');
    await isDiagnosed('db:80', /^container-removed: db on c/, lookUp('db'));
    expect(await host('a').shell('tsflannel ps')).not.toMatch(/^db /m);
  });

  test('the address of a labelled Compose service follows its container to another address', async () => {
    const { engine, shell } = host('b');
    const labels = `--label com.docker.compose.service=front --label ${LABEL}=front`;
    await shell(
      `docker run -d --name shop-front-1 --network shop ${labels} busybox nc -ll -p 80 -e echo front`,
    );
    const stable = await eventually('the service has its replica', async () => {
      const entries = await host('a').agent.ask('names', { name: 'front' });
      return entries.find(({ service }) => service?.replicas.length === 1)?.service;
    });
    await passes('the name gives that address', async () =>
      expect(await lookUp('front')()).toContain(`${stable.address} `),
    );
    await shell('docker kill shop-front-1');
    const successor = await engine.runContainer('successor', ['--network', 'shop']);
    expect(successor.address).toBe(stable.replicas[0]?.address);
    await shell('docker start shop-front-1');
    await passes('the container responds there', async () =>
      expect(await text(open(proxy.namespace, stable.address, 80))).toBe('front\n'),
    );
    await shell('docker rm -f shop-front-1 successor');
  });

  test('a first replica finds itself under tasks.NAME with its first query', async () => {
    const output = await host('a').shell(
      `docker run --rm --network shop --network-alias peers busybox sh -c 'nslookup -type=a Tasks.peers. && hostname -i'`,
    );
    expect(output).toMatch(/Address: (10\.\S+)\s+\1\s*$/);
  });

  test('connections suggests the nearest name for a misspelled one', async () => {
    await lookUp('bakend bakend')();
    await passes('the lookup is listed', async () => {
      const { connections } = await host('a').agent.ask('applications', { withConnections: true });
      expect(connections.find(({ lookup }) => lookup === 'bakend')?.cause?.text).toContain('mean backend?');
    });
  });

  if (LONG)
    test('why and connections name a crash loop and a container on another network, but no external name', async () => {
      const { engine, shell } = host('c');
      await shell('docker run -d --name loop --network shop --restart always busybox sh -c "exit 3"');
      await isDiagnosed(
        'loop:80',
        /^container-restarting: loop on c is in a crash loop, .* code 3/,
        lookUp('loop'),
      );
      await shell('docker rm -f loop');
      await host('a').shell('tsflannel network create blog --timeout 60s');
      await engine.runContainer('astray', ['--network', 'blog']);
      const apart = /^networks-isolated: .* on network shop and .* on network blog/;
      await whySays(host('b').agent, 'astray:80 --from proxy', apart);
      await lookUp('astray astray astray.example.org')();
      await host('a').agent.prints(['connections'], 'Project shop has no "astray"');
      const { connections } = await host('a').agent.ask('applications', { withConnections: true });
      expect(['bakend', 'db', 'loop', 'astray']).toEqual(
        expect.arrayContaining(connections.flatMap(({ lookup }) => lookup ?? [])),
      );
      await whySays(host('a').agent, 'shop-api-1.c:3000 --from proxy', /^works/);
      await whySays(host('a').agent, 'shop-api-1.c.:3000 --from unrelated', /^works/);
      await shell('docker rm -f astray');
    });

  test('other networks and the host cannot use the address, until the host has access', async () => {
    const unattached = await host('a').engine.runContainer('unattached');
    const own = host('a').agent.host;
    expect(await isBlocked(unattached.namespace, address, 3000)).toBe(true);
    expect(await request(own, address, 3000)).toEqual(['ECONNREFUSED']);
    await host('a').shell('tsflannel network update shop --host-access=a --timeout 60s');
    await reaches('a b c', own);
    await surviveStraySegments(own, address, await replicas());
    expect(await host('a').shell('tsflannel ping backend --count 1')).toContain('shop-api-1');
    expect(await request(host('b').agent.host, address, 3000)).toEqual(['ECONNREFUSED']);
    expect(await isBlocked(unattached.namespace, address, 3000)).toBe(true);
  });

  test('a paused replica and one of "compose run" get no connections, and a UDP flow leaves a replica that is gone', async () => {
    await compose('a', 'run -d --rm -e DRAINS=no --name once api');
    await host('b').shell('docker pause shop-api-1');
    await host('a').shell('docker rm -f shop-api-1');
    await reaches('c');
    using flow = await udpFlow(['b', 'c']);
    await until('c responds', async () => (await flow.next()) === 'c');
    await host('b').shell('docker unpause shop-api-1');
    await reaches('b c');
    expect(await flow.next()).toBe('c');
    await host('c').shell('docker rm -f shop-api-1');
    await until('b responds', async () => (await flow.next()) === 'b');
    await host('a').shell('docker rm -f once');
  });

  /** One UDP socket of the proxy, whose datagrams to the service are answered with the name of the replica's host. */
  async function udpFlow(hosts: readonly string[]) {
    const client = await bind(proxy.namespace, '0.0.0.0', 0);
    const sockets = [client];
    for (const on of hosts) {
      const server = await bind((await host(on).engine.container('shop-api-1')).namespace, '0.0.0.0', 5000);
      sockets.push(server.on('message', (_, from) => server.send(on, from.port, from.address)));
    }
    const next = (): Promise<string> =>
      eventually('a response', async () => {
        client.send('?', 5000, address);
        return `${(await once(client, 'message', { signal: AbortSignal.timeout(200) }))[0]}`;
      });
    return { next, [Symbol.dispose]: () => void sockets.map((socket) => socket.close()) };
  }

  /** Waits until a socket's datagrams to the service arrive at the replica of a host, which does not reply. */
  async function sendsOneWayTo(on: string, client: Socket): Promise<void> {
    const server = await bind((await host(on).engine.container('shop-api-1')).namespace, '0.0.0.0', 8125);
    await eventually(`a datagram on ${on}`, () => {
      client.send('hits:1|c', 8125, address);
      return once(server, 'message', { signal: AbortSignal.timeout(200) });
    }).finally(() => server.close());
  }

  if (LONG)
    test.each([0, 1])(
      'with br_netfilter at %i, prefer-local keeps new connections on the host, moves only one-way UDP flows, and fails no request in a redeploy',
      { timeout: 400_000 },
      async (value) => {
        const redeploy = (on: string): Promise<string> =>
          host(on).shell(`HOST=${on} PREFER_LOCAL=true docker compose up --wait --force-recreate api`);
        await host('a').agent.host.sysctl(BR_NETFILTER, value);
        await reaches('b');
        using flow = await udpFlow(['b']);
        await flow.next();
        const connection = open(proxy.namespace, address, 3000);
        await once(connection, 'connect');
        const oneWay = (await bind(proxy.namespace, '0.0.0.0', 0)).unref();
        await sendsOneWayTo('b', oneWay);

        await redeploy('a');
        await reaches('a');
        await sendsOneWayTo('a', oneWay);
        await reaches('a', (await host('a').engine.container('shop-api-1')).namespace);
        connection.write('GET / HTTP/1.0\r\n\r\n');
        expect(await text(connection)).toContain(`b ${proxy.address}`);
        expect(await flow.next()).toBe('b');
        await whySays(host('b').agent, 'backend:3000 --from proxy', /prefers its own/);

        await using load = new Load(proxy.namespace, 0);
        for (const on of ['b', 'a']) {
          await redeploy(on);
          await reaches('a');
        }
        await host('a').agent.restart();
        await reaches('a');
        await compose('a', 'rm --stop --force api');
        expect(new Set(load.results)).toEqual(new Set('ab'));
      },
    );

  test.each(LONG ? [0, 1] : [0])(
    'with br_netfilter at %i, nginx fails no request while replicas are recreated, moved and scaled, and agents restart',
    { timeout: 400_000 },
    async (value) => {
      await host('a').agent.host.sysctl(BR_NETFILTER, value);
      await Promise.all(HOSTS.map((on) => compose(on, 'up -d api')));
      await reaches('a b c');
      await using load = new Load(proxy.namespace, LONG ? 0 : 20);
      const isServedBy = async (on: string): Promise<void> => {
        const from = load.results.length;
        await until(`${on} serves`, () => load.results.includes(on, from));
      };
      for (const on of HOSTS) {
        await compose(on, 'up --wait --force-recreate api');
        await isServedBy(on);
        if (on === 'a' || LONG) await host(on).agent.restart();
      }
      // A move from b to c, after which an unrelated container gets the address.
      await compose('c', 'up --wait --scale api=2 api');
      const former = await host('b').engine.container('shop-api-1');
      await compose('b', 'rm --stop --force api');
      await compose('b', 'up -d unrelated');
      expect((await host('b').engine.container('shop-unrelated-1')).address).toBe(former.address);
      await compose('c', 'up --wait --scale api=1 api');
      await isServedBy('c');
      await compose('b', 'rm --stop --force unrelated');
      expect(new Set(load.results)).toEqual(new Set(HOSTS));
    },
  );

  test('the address works without the agent, and after a flush the agent restores it', async () => {
    const { agent } = host('a');
    await reaches('a c');
    await agent.kill();
    await reaches('a c');
    await agent.agent();
    await host('a').shell('nft delete table ip tsflannel-services');
    await reaches('a c');
  });

  test('a host that has lost power gets no connections, also after a restart of the agent', async () => {
    const { agent, engine } = host('c');
    const lost = (await engine.docker(['ps', '--format={{.Names}}'])).trim();
    const replica = (await engine.container(lost)).address;
    await engine.runContainer('only', ['--network', 'shop', '--label', `${LABEL}=ledger`]);
    const ledger = await eventually('the service ledger has its replica', async () => {
      const { services } = await host('a').agent.ask('applications', { withConnections: false });
      return services?.find(({ name, replicas }) => name === 'ledger' && replicas.length > 0)?.address;
    });
    await agent.host.ip('link set eth0 down');
    // A connection that has chosen the lost replica is given to another.
    expect(new Set((await responses(proxy.namespace, 20)).map(([name]) => name))).toEqual(new Set('a'));
    await passes('the replica is withdrawn', async () => expect(await table('a')).not.toContain(replica));
    // A service without another replica lets its clients wait, and their attempts are listed.
    await passes('the attempts at ledger are listed', async () => {
      expect(await request(proxy.namespace, ledger, 80, 200)).toEqual(['timeout']);
      const { stdout } = await host('a').agent.cli(['connections', 'ledger']);
      expect(stdout).toMatch(/service ledger +80\/tcp +\d+ +no reply.*cannot reach ledger on c,/s);
    });
    if (LONG)
      await isDiagnosed(`${replica}:3000`, /^peer-silent: .*\bc\b/, () =>
        request(proxy.namespace, replica, 3000, 1_000),
      );
    await host('a').agent.restart();
    await host('a').shell('nft delete table ip tsflannel-services');
    expect(await eventually('the table', () => table('a'))).not.toContain(replica);
    await agent.host.configure(['link set eth0 up', 'route replace default via 10.99.2.1']);
    await engine.docker(['rm', '--force', 'only']);
    await reaches('a c');
  });

  test('status names labels that cannot work, and a table that nft refuses', async () => {
    const { engine, agent } = host('a');
    for (const [name, network, label] of [
      ['plain', 'bridge', 'web'],
      ['dotted', 'shop', 'my.api'],
      ['clash', 'shop', 'proxy'],
    ] as const)
      await engine.runContainer(name, ['--network', network, '--label', `${LABEL}=${label}`]);
    await passes('three labels are reported', async () => {
      for (const pattern of [
        /plain.*only on named networks/,
        /dotted.*not a valid/,
        /clash.*such as proxy-service/,
      ])
        expect(await problems('a')).toMatch(pattern);
    });
    writeTools(agent.host.tools, {
      release: 'trixie',
      nft: [refuses('tsflannel-services', 'Error: not on this host')],
    });
    await agent.restart();
    await engine.runContainer('late', ['--network', 'shop', '--label', `${LABEL}=cache`]);
    await passes('the refusal is reported', async () =>
      expect(await problems('a')).toMatch(/not on this host/),
    );
    await reaches('a c');
  });

  test('with shared labels, Prometheus scrapes containers on two other hosts, and "docker ps" lists them', async () => {
    const a = host('a');
    await a.shell('tsflannel network update shop --share-labels prometheus.,other --timeout 60s');
    const labels = ['prometheus.scrape=true', 'other.key=1', 'private.key=secret'];
    await Promise.all([
      ...['b', 'c'].map((on) => runWebServer(host(on), `web-${on}`, labels)),
      runWebServer(a, 'hidden', [...labels, 'io.tsflannel.dns=false']),
      runWebServer(a, 'large', [...labels, `other.large=${'x'.repeat(40_000)}`]),
    ]);
    const query = await runPrometheus(a);
    await passes('both are scraped', async () =>
      expect((await query('served')).match(/"by":"."/g)?.sort()).toEqual(['"by":"b"', '"by":"c"']),
    );
    const listed = (): Promise<string> =>
      discover(a, `ps --filter label=prometheus.scrape --format '{{.Names}} {{.Ports}}' | sort`);
    await a.agent.reports('labels-not-shared', 'large');
    await becomes('the list', listed, 'web-b 8080/tcp\nweb-c 8080/tcp\n');
    expect(await discover(a, 'inspect web-b')).toSatisfy(
      (json: string) => /other\.key/.test(json) && !/secret/.test(json),
    );
    await expect(discover(a, 'stop web-b')).rejects.toThrow(/read-only/);
    await a.shell('tsflannel network update shop --no-share-labels --timeout 60s');
    await passes('the socket is gone', () => expect(discover(a, 'ps')).rejects.toThrow());
    await a.shell('tsflannel network update shop --share-labels prometheus --timeout 60s');
    await passes('they are listed again', async () =>
      expect(await listed()).toMatch(/^large.*web-b.*web-c/s),
    );
    await a.shell('docker exec prometheus busybox test -S /discovery/docker.sock');
    expect(await discover(a, 'inspect web-b')).not.toContain('other.key');
  });

  test("discovery omits a lost host's containers through a restart of the agent, and works without DNS", async () => {
    const { agent, shell } = host('a');
    const lost = host('c').agent.host;
    const listed = (): Promise<string> =>
      discover(host('a'), 'ps --filter name=web- --format {{.Names}} | sort');
    await lost.ip('link set eth0 down');
    await shell('tsflannel config set Names=false');
    await passes('c is left out', async () => expect(await listed()).toBe('web-b\n'));
    await agent.restart();
    expect(await listed()).toBe('web-b\n');
    await lost.configure(['link set eth0 up', 'route replace default via 10.99.2.1']);
    await passes('c is back', async () => expect(await listed()).toBe('web-b\nweb-c\n'));
  });

  test('service rm frees the address once the containers are removed', async () => {
    const { agent, shell } = host('a');
    await Promise.all(HOSTS.map((on) => host(on).shell('docker ps -aq | xargs -r docker rm -f')));
    await eventually('it is removed', () => agent.ask('serviceRemove', { service: 'backend', yes: false }));
    expect(await shell('tsflannel service ls -q')).toBe('cache.shop\nfront.shop\nledger.shop\nproxy.shop\n');
  });

  test('removing the network removes the table and the route', async () => {
    const { agent } = host('b');
    await host('a').agent.ask('networkRemove', { network: 'shop', yes: true });
    await passes('they are gone', async () =>
      expect(await agent.host.run(['sh', '-c', 'nft list tables; ip route'])).not.toMatch(/services|dev lo/),
    );
  });
});
