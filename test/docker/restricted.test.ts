/**
 * Restricted networks with real Docker. Host b has Docker 20.10, and host c is reached through VXLAN. Most
 * neighbours are on host a, which has Docker 28, and in the long run also 20.10.
 */

import { once } from 'node:events';
import { describe, expect, test } from 'vitest';
import { trafficText } from '../../src/api/denials.ts';
import { openUi, unfold } from '../support/browser.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { whySays } from '../support/docker/why.ts';
import { becomes, passes, until } from '../support/eventually.ts';
import { addressesOpen } from '../support/lab/closed-addresses.ts';
import { healthy, type Named } from '../support/lab/cluster.ts';
import { connectPair, Echo } from '../support/lab/echo.ts';
import { refuses, writeTools } from '../support/lab/firewall-tools.ts';
import { Namespace } from '../support/lab/namespace.ts';
import { allTraffic, type Peer, serve, surprises, type Trial } from '../support/lab/reachability.ts';
import { isBlocked, open } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import {
  ALLOW_FROM,
  allHostsRespond,
  CAST,
  composeLabels,
  ENFORCE,
  labelOptions,
  matrix,
} from '../support/samples/restricted.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const BR_NETFILTER = 'net.bridge.bridge-nf-call-iptables';
const engines = ENGINES.filter(({ release }) => release === 'sid' || (LONG && release === 'bookworm'));

describe.each(engines)('a restricted network on Docker $version', (engine) => {
  const peers = new Map<string, Peer>();
  let host: Named<GuideHost>;
  let router: Namespace;

  useLab(async (lab) => {
    host = await composeHosts(lab, engine, ROUTER);
    router = new Namespace('router', `${lab.prefix}-router`);
    await setBrNetfilter(0);
    await host('a').shell('tsflannel network create web --timeout 60s');
    await Promise.all(CAST.map(({ name, on, labels }) => start(name, on, labels)));
  });

  async function start(
    name: string,
    on: string,
    labels: Record<string, string>,
    ...options: string[]
  ): Promise<Peer> {
    const all = ['--network=web', ...labelOptions(labels), ...options];
    const { address, namespace } = await host(on).engine.runContainer(name, all);
    await serve(namespace);
    peers.set(name, { name, address, namespace });
    return peer(name);
  }

  async function remove(name: string, on: string): Promise<void> {
    peers.delete(name);
    await host(on).engine.docker(['rm', '--force', name]);
  }

  function peer(name: string): Peer {
    return peers.get(name) ?? expect.unreachable(`no container ${name}`);
  }

  async function setBrNetfilter(value: number): Promise<void> {
    for (const on of ['a', 'b']) await host(on).agent.host.sysctl(BR_NETFILTER, value);
  }

  async function holds(trials: readonly Trial[] = matrix([...peers.values()])): Promise<void> {
    expect(await surprises(trials)).toEqual([]);
  }

  const update = (options: string): Promise<string> =>
    host('a').shell(`tsflannel network update web ${options} --timeout 60s`);
  const connects = (from: string, to: string, port = 80): Promise<void> =>
    until(
      `${from} reaches ${to}`,
      async () => !(await isBlocked(peer(from).namespace, peer(to).address, port)),
    );

  /** Returns when all hosts have the rules for a network's containers. The policy is the one that it has. */
  async function settle(policy: 'audit' | 'enforce', network = 'web', count = peers.size): Promise<void> {
    const { agent } = host('a');
    const known = async (): Promise<number> => {
      const { permissions = [] } = await agent.ask('networkInspect', { network });
      return permissions.reduce((sum, { containers }) => sum + containers, 0);
    };
    await allHostsRespond(agent, network);
    await becomes(`the number of containers on ${network}`, known, count);
    for (const _ of ['announced', 'applied']) await agent.ask('networkUpdate', { network, policy });
    for (const on of ['a', 'b', 'c']) await addressesOpen(host(on).agent.host);
  }

  test('without the options there are no further tables, and status says that a label has no effect', async () => {
    expect(await host('a').shell('nft list tables')).not.toMatch(/ip tsflannel-policy|restricted/);
    await host('a').agent.reports('allow-from-bypassed', /db-a .* web, which has no policy/);
  });

  test('an audit drops nothing, and records exactly what would be dropped, also without an agent', async () => {
    await update('--policy audit --allow-from edge/traefik:80');
    await settle('audit');
    await host('a').agent.kill();
    const trials = matrix([...peers.values()]);
    await holds(trials.map((trial) => ({ ...trial, passes: true })));
    await host('a').agent.agent();

    const nameOf = (container: string): string => {
      const labels = CAST.find(({ name }) => name === container)?.labels ?? {};
      return `${labels['com.docker.compose.project'] ?? ''}/${labels['com.docker.compose.service'] ?? container}`;
    };
    const denied = trials.filter((trial) => !trial.passes);
    await passes('all denials are listed', async () => {
      const { denials = [] } = await host('a').agent.ask('applications', { withConnections: true });
      expect(new Set(denials.map((one) => `${one.client} ${one.server} ${trafficText(one)}`))).toEqual(
        new Set(denied.map((one) => `${nameOf(one.client.name)} ${nameOf(one.server.name)} ${one.traffic}`)),
      );
    });
  });

  if (LONG)
    test('the suggestion for a job outlasts the job, the reuse of its address, and the agent', async () => {
      const job = await start('job', 'a', composeLabels('ops', 'dump'));
      await connects('job', 'db-a', 5432);
      await whySays(host('a').agent, 'db-a:5432 --from job', /would drop .* ops\/dump/);
      await remove('job', 'a');
      expect((await start('other', 'a', {})).address).toBe(job.address);
      await host('a').agent.restart();
      await passes('the label is suggested', async () =>
        expect(await host('a').shell('tsflannel connections --suggest ops')).toContain(
          `${ALLOW_FROM}: "api:5432, /backup:5432/udp, ops/dump:5432"`,
        ),
      );
      await remove('other', 'a');
    });

  if (LONG)
    test('enforcement waits for a host without an agent, whose containers it would cut off', async () => {
      await host('c').agent.stop();
      const error = await host('a').agent.refused([
        'network',
        'update',
        'web',
        '--policy=enforce',
        '--timeout=60s',
      ]);
      expect([error.code, error.text]).toEqual([
        'needs-yes',
        expect.stringMatching(/stays in audit .* on c\./),
      ]);
      await host('c').agent.agent();
      await healthy(['a', 'b', 'c'].map((on) => host(on).agent));
    });

  test('switching on keeps permitted connections, also from a low port and if only the server sends, and cuts the others', async () => {
    await allHostsRespond(host('a').agent, 'web');
    await update('--policy open');
    // The database may reach the API on all ports, but not the other way round.
    const pair = (from: string, to: string, clientPort?: number) =>
      connectPair(peer(from).namespace, peer(to).namespace, peer(to).address, clientPort);
    const kept = [await pair('db-a', 'api-a'), await pair('db-b', 'api-a'), await pair('db-a', 'api-a', 800)];
    using cut = await Echo.open(peer('blog-a').namespace, peer('db-a').namespace, peer('db-a').address);

    expect(await update(ENFORCE.join(' '))).toContain('Policy: enforce, allow from edge/traefik:80.');
    for (const { client, server } of kept) {
      server.end(Buffer.alloc(1 << 20));
      await once(client.resume(), 'end', { signal: AbortSignal.timeout(30_000) });
    }
    expect(await cut.echoes()).toBe(false);
  });

  test.each([1, 0])(
    'with br_netfilter at %i, the matrix holds by address and by service address',
    async (value) => {
      await setBrNetfilter(value);
      const [service] = await becomes('the service', () => host('a').agent.ask('names', { name: 'store' }), [
        { kind: 'service' },
      ]);
      const all = [...peers.values()];
      await holds(matrix(all, [...all, { name: 'db-service', address: service?.addresses[0] ?? '' }]));
    },
  );

  test('why, connections and inspect show the denial and the missing entry', async () => {
    await whySays(
      host('a').agent,
      'db-b:5432 --from blog-a',
      /^policy-denied: .* lacks the entry "blog\/web:5432"/,
    );
    await whySays(host('a').agent, 'db-b:5432', /^works: .* --from/);
    await passes('the denial is listed', async () => {
      const { connections } = await host('a').agent.ask('applications', { withConnections: true });
      const dropped = connections.find(
        ({ client, server, port, outcome }) =>
          client.name === 'blog-a' && server.name === 'proxy' && port === 80 && outcome === 'dropped',
      );
      expect(dropped?.cause?.fix).toContain('"*, blog/web:80"');
    });
    expect(await host('a').shell('tsflannel network inspect web')).toMatch(
      /^shop\/db +2 +edge\/traefik:80\s+shop\/api:5432/m,
    );
  });

  if (LONG)
    test('the web UI lists the denials of an application', async () => {
      const { browser, page } = await openUi(host('a').agent);
      try {
        const edge = page.getByRole('region', { name: 'edge', exact: true });
        await unfold(page, 'edge');
        await edge.getByText('without permission in the last week').click();
        await edge
          .getByRole('row', { name: /^blog\/web edge\/traefik 80\/tcp .*enforced on web blog\/web:80$/ })
          .waitFor();
      } finally {
        await browser.close();
      }
    });

  test('a name of two projects leads to the permitted one', async () => {
    const found = await host('a').shell(
      'docker exec blog-a busybox nslookup -type=a db.web.tsflannel.internal.',
    );
    expect(found.match(/10\.6\.[\d.]+/g)).toEqual([peer('blog-c').address]);
  });

  test('a host reaches its own containers, and those of other hosts only with host access', async () => {
    const { host: namespace } = host('a').agent;
    expect(await isBlocked(namespace, peer('db-b').address, 80)).toBe(true);
    expect(await update('--host-access=a')).toContain('Host access: a.');
    for (const name of ['db-a', 'db-b', 'blog-c']) {
      const socket = open(namespace, peer(name).address, 80);
      await once(socket, 'connect').finally(() => socket.destroy());
    }
    await holds();
  });

  test('a revocation cuts open connections, although their servers may reach the client', async () => {
    await update('--allow-from edge/traefik:80 --allow-from shop/api');
    const echoes = await Promise.all(
      (['tcp', 'udp'] as const).flatMap((protocol) =>
        ['db-a', 'db-b', 'blog-c'].map((to) =>
          Echo.open(peer('api-a').namespace, peer(to).namespace, peer(to).address, { protocol }),
        ),
      ),
    );
    for (const echo of echoes) expect(await echo.echoesTimes(100)).toBe(true);
    await update('--allow-from edge/traefik:80');
    await until(
      'all are cut',
      async () => !(await Promise.all(echoes.map((echo) => echo.echoes()))).includes(true),
    );
    for (const echo of echoes) echo[Symbol.dispose]();
  });

  test("a neighbour gains nothing by taking another's address and MAC", async () => {
    const { namespace } = peer('blog-a');
    const { address } = peer('api-a');
    const macOf = async (name: string) =>
      /ether (\S+)/.exec(await peer(name).namespace.run(['ip', 'link', 'show', 'eth0']))?.[1];
    const configure = (...lines: string[]) =>
      namespace.run(['ip', '-batch', '-'], { input: `${lines.join('\n')}\n` });
    const ownMac = await macOf('blog-a');
    const borrowed = ['db-a', 'db-b', 'api-run'].flatMap((to) =>
      allTraffic({ name: 'borrower', namespace, address }, peer(to), false),
    );
    await configure(`address add ${address}/32 dev eth0`);
    await holds(borrowed);
    await configure(`link set eth0 address ${await macOf('api-a')}`);
    await holds(borrowed);
    await configure(`link set eth0 address ${ownMac}`, `address delete ${address}/32 dev eth0`);
    await holds();
  });

  test("without an agent, running containers go on, and an address's next owner reaches nobody", async () => {
    const { address } = peer('db-b');
    await host('b').agent.kill();
    await remove('db-b', 'b');
    const known = [...peers.values()];
    const heir = await start('heir', 'b', {});
    expect(heir.address).toBe(address);
    await holds([
      ...matrix(known),
      ...known.flatMap((other) => [...allTraffic(heir, other, false), ...allTraffic(other, heir, false)]),
    ]);
    await host('b').agent.agent();
    await connects('proxy', 'heir');
    await settle('enforce');
    await holds();
  });

  test('a container that connects as it starts waits for its permission, and gets no other', async () => {
    const script = `busybox nc -w 1 ${peer('db-a').address} 80 -e true && echo leaked & echo served | busybox nc -w 20 ${peer('db-a').address} 5432; wait`;
    const options = ['--rm', '--network=web', ...labelOptions(composeLabels('shop', 'api', true))];
    const outputs = await Promise.all(
      ['a', 'b'].map((on) => host(on).engine.docker(['run', ...options, 'busybox', 'sh', '-c', script])),
    );
    expect(outputs).toEqual(['served\n', 'served\n']);
  });

  test('--egress internet closes the hosts and the LAN, but not DNS, published ports or the exceptions', async () => {
    // An address of the lab's router stands for the internet, and a subnet of the hosts for a public LAN.
    await router.configure(['address add 192.0.2.1/32 dev lo']);
    await host('b').agent.host.ip('address add 192.0.2.130/25 dev br0');
    await router.ip('address add 192.0.2.129/25 dev eth0');
    for (const namespace of [router, host('b').agent.host]) await serve(namespace);
    const site = await start('site', 'b', {}, '--publish=8080:80');
    await settle('enforce');
    const toPort = (address: string, passes: boolean, traffic: Trial['traffic'] = '80/tcp'): Trial => ({
      client: site,
      server: { name: address, address },
      traffic,
      passes,
    });
    const nearby = [ROUTER, '192.0.2.129', host('b').agent.host.address, site.address.replace(/\d+$/, '1')];
    await holds(nearby.map((address) => toPort(address, true)));

    expect(await update(`--egress internet --allow-to ${ROUTER}:5432`)).toContain('Policy: enforce');
    await holds([
      ...nearby.map((address) => toPort(address, false)),
      toPort('192.0.2.1', true),
      toPort(ROUTER, true, '5432/tcp'),
      toPort(ROUTER, true, '5432/udp'),
      toPort(ROUTER, false, 'ping'),
    ]);
    await holds();
    const published = open(router, host('b').agent.host.address, 8080);
    await once(published.end('hello'), 'data');
    const lookUp = 'docker exec site sh -c "nslookup -type=a www.example.org. && nslookup -type=a proxy."';
    expect(await host('b').shell(lookUp)).toMatch(
      new RegExp(`192\\.0\\.2\\..*${peer('proxy').address}`, 's'),
    );
    await whySays(host('a').agent, `${ROUTER}:80 --from site`, /^egress-denied: /);
    await passes('the exception is advised', async () => {
      const { connections } = await host('a').agent.ask('applications', { withConnections: true });
      expect(connections.map(({ cause }) => cause?.fix)).toContainEqual(
        expect.stringContaining(`--allow-to ${ROUTER}:5432,${ROUTER}:80`),
      );
    });
  });

  if (LONG)
    test('status names a container that reaches the LAN through another network, or only its host', async () => {
      const { shell, agent } = host('b');
      await shell('docker network create own && docker network connect own backup');
      await agent.reports('egress-bypassed', 'backup (through own)');
      await shell('docker network disconnect own backup && docker network rm own');
      await shell('docker network create --internal own && docker network connect own backup');
      await agent.reports('egress-bypassed', 'reach their host');
      await holds(allTraffic(peer('backup'), { name: 'the LAN', address: '192.0.2.129' }, false));
    });

  if (LONG)
    test('if a host refuses the rules, its containers reach nobody, and the command says so', async () => {
      const { agent } = host('b');
      writeTools(agent.host.tools, {
        release: 'trixie',
        // The policy's sets, and not the chain tsf-clients-only of the other tables, which a newer nft writes again.
        nft: [refuses('tsf-clients-[^o]', 'Error: not on this host')],
      });
      await agent.restart();
      await allHostsRespond(host('a').agent, 'web');
      const error = await host('a').agent.refused([
        'network',
        'update',
        'web',
        '--allow-from=edge/traefik',
        '--timeout=60s',
      ]);
      expect(error.text).toMatch(/not in place on b\. .*not on this host/);
      const onB = ['api-run', 'backup', 'heir'].map(peer);
      const others = [peer('proxy'), peer('api-a')];
      await holds(
        [...matrix(onB, [...onB, ...others]), ...matrix(others, onB)].map((trial) => ({
          ...trial,
          passes: false,
        })),
      );
      writeTools(agent.host.tools, { release: 'trixie' });
      await update('--allow-from edge/traefik:80');
      await holds();
    });

  if (LONG)
    test('the matrix holds after the tables were deleted, and on an internal network', async () => {
      await host('a').shell(
        "nft 'delete table ip tsflannel-policy; delete table bridge tsflannel-restricted'",
      );
      await settle('enforce');
      await holds();
      await host('a').shell(`tsflannel network create back --internal ${ENFORCE.join(' ')} --timeout 60s`);
      const inside = await Promise.all(
        CAST.map(async ({ name, on, labels }) => {
          const container = await host(on).engine.runContainer(`in-${name}`, [
            '--network=back',
            ...labelOptions(labels),
          ]);
          await serve(container.namespace);
          return { ...container, name: name === 'backup' ? 'plain' : name };
        }),
      );
      await settle('enforce', 'back', CAST.length);
      await holds(matrix(inside));
      for (const { name, on } of CAST) await host(on).engine.docker(['rm', '--force', `in-${name}`]);
      await host('a').shell('tsflannel network rm back --timeout 60s');
    });

  test('switching off opens everything, and leaves no table behind', async () => {
    await update('--policy open --egress all');
    await holds(matrix([...peers.values()]).map((trial) => ({ ...trial, passes: true })));
    await passes('the tables are gone', async () =>
      expect(await host('a').shell('nft list tables')).not.toMatch(/ip tsflannel-policy|restricted/),
    );
    await becomes(
      'proxy_arp_pvlan',
      () => host('a').shell('cat /proc/sys/net/ipv4/conf/tsfl-*/proxy_arp_pvlan'),
      '0\n',
    );
  });
});
