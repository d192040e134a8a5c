/** Forwarded ports with real Docker, nginx and sshd. Only in the long run. */
import { setTimeout as delay } from 'node:timers/promises';
import { describe, expect, test } from 'vitest';
import { bootDockerHost } from '../support/docker/booted-host.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { request } from '../support/docker/shop.ts';
import { becomes, passes, until } from '../support/eventually.ts';
import type { Agent } from '../support/lab/agent.ts';
import { directPaths, routeHas, startCluster } from '../support/lab/cluster.ts';
import { MOUNTS, RealServers, type Site, serveUdp, siteWithClient } from '../support/lab/forwarded-ports.ts';
import type { Host } from '../support/lab/lab.ts';
import { checkRealServers } from '../support/lab/port-checks.ts';
import { isBlocked } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

/** Requests port 80 of each address during the action, and counts the responding hosts and the failures. */
async function underLoad(
  client: Host,
  addresses: readonly string[],
  action: () => Promise<void>,
): Promise<Record<string, number>> {
  const counts: Record<string, number> = {};
  let isRunning = true;
  const loops = addresses.map(async (address) => {
    while (isRunning) {
      const [result = ''] = await request(client, address, 80);
      counts[result] = (counts[result] ?? 0) + 1;
      await delay(10);
    }
  });
  await action().finally(() => {
    isRunning = false;
  });
  await Promise.all(loops);
  process.stdout.write(`responses: ${JSON.stringify(counts)}\n`);
  return counts;
}

describe.each(ENGINES.filter(({ release }) => release !== 'trixie'))(
  'forwarded ports on Docker $version, on links with an MTU of 1,200',
  (which) => {
    interface Member {
      readonly agent: Agent;
      readonly host: Host;
      readonly engine: Engine;
      readonly servers: RealServers;
    }
    let site: Site;
    let a: Member;
    let b: Member;
    let c: Member;

    useLab(async (lab) => {
      site = await siteWithClient(lab);
      const hosts = [await site.host('a', 11), await site.host('b', 12), await site.host('c', 13)];
      for (const each of [...hosts, site.router]) await each.ip('link set eth0 mtu 1200');
      const cluster = await startCluster(hosts);
      const equip = async (name: string): Promise<Member> => {
        const agent = cluster.agent(name);
        const { host } = agent;
        const engine = await startEngine(host.netns, host.directory, [], which);
        await engine.docker(['network', 'create', 'project']);
        return { agent, host, engine, servers: await RealServers.create(host) };
      };
      [a, b, c] = await Promise.all([equip('a'), equip('b'), equip('c')]);
    });

    async function deploy({ engine, servers }: Member, ...more: readonly string[]): Promise<void> {
      const options = [...servers.dockerOptions(), '--network=project', ...more];
      // A server that closes its port at once resets the connections in its backlog, which no balancer can prevent.
      const graceful = `(${servers.script}) & trap 'sleep 3; kill -QUIT $!; wait $!; exit' TERM; wait`;
      const { namespace } = await engine.runContainer('web', options, ['sh', '-c', graceful]);
      await serveUdp(namespace, 7000);
    }

    const isSeenAs = ({ host }: Member, state: string): Promise<void> =>
      passes(`${host.name} is ${state}`, async () => {
        const [port] = await a.agent.ask('portList', {});
        for (const { targets } of port?.entries ?? expect.unreachable())
          expect(targets).toContainEqual(expect.objectContaining({ name: host.name, state }));
      });

    test('the servers log the client, and bans work, on the direct path', async () => {
      await deploy(b);
      await directPaths([a.agent, b.agent, c.agent]);
      await a.agent.json('port add 80 2222:22 7000/udp --on a --to b'.split(' '));
      await checkRealServers(site.client, a.host, b.host, b.servers);
    });

    test('a container on an internal network of the entry does not reach the port', async () => {
      await a.engine.docker(['network', 'create', '--internal', '--subnet=172.30.0.0/24', 'closed']);
      const { namespace } = await a.engine.runContainer('closed', ['--network=closed']);
      expect(await isBlocked(namespace, '172.30.0.1', 80)).toBe(true);
    });

    test('and through VXLAN', async () => {
      await site.lan.run([
        'nft',
        'table bridge cloud { chain in { type filter hook prerouting priority -400; ip saddr 10.5.0.0/16 drop; }; }',
      ]);
      for (const from of [a, b, c])
        for (const to of [a, b, c])
          if (from !== to) await routeHas(from.host, to.agent.subnet, 'dev flannel.1');
      await checkRealServers(site.client, a.host, b.host, b.servers);
    });

    test('a container gets connections only once it is healthy, also from its own host', async () => {
      await deploy(c, '--health-cmd=test -e /ready', '--health-interval=1s');
      await a.agent.json('port add 80 --on all --to b,c'.split(' '));
      await isSeenAs(c, 'unhealthy');
      expect((await request(site.client, c.host.address, 80))[0]).toBe('b');
      await c.engine.docker(['exec', 'web', 'touch', '/ready']);
      await isSeenAs(c, 'ready');
      await becomes(
        'the responding host',
        async () => (await request(site.client, c.host.address, 80))[0],
        'c',
      );
    });

    test('a rolling redeploy over two targets fails no connection at any entry', async () => {
      const entries = [a, b, c].map(({ host }) => host.address);
      const counts = await underLoad(site.client, entries, async () => {
        for (const target of [b, c, b, c]) {
          await target.engine.docker(['stop', 'web']);
          await target.engine.docker(['rm', 'web']);
          await deploy(target);
          await isSeenAs(target, 'ready');
        }
      });
      expect(Object.keys(counts).sort()).toEqual(['b', 'c']);
    });

    test('without agents, an entry falls back to the other target, and returns to its restarted container', async () => {
      await Promise.all([a, b, c].map(({ agent }) => agent.kill()));
      await b.engine.docker(['stop', 'web']);
      expect((await request(site.client, b.host.address, 80))[0]).toBe('c');
      await b.engine.docker(['start', 'web']);
      await until('b responds', async () => (await request(site.client, b.host.address, 80))[0] === 'b');
    });
  },
);

describe('forwarded ports under systemd', { timeout: 500_000 }, () => {
  const ENTRY = '10.99.1.11';
  let site: Site;
  let a: DebianRoot;
  let targets: Readonly<Record<string, DebianRoot>>;

  useLab(async (lab) => {
    site = await siteWithClient(lab);
    a = await bootDockerHost(lab, site.lan, 'a', ENTRY);
    targets = {
      b: await bootDockerHost(lab, site.lan, 'b', '10.99.1.12'),
      c: await bootDockerHost(lab, site.lan, 'c', '10.99.1.13'),
    };
  });

  async function reboot(root: DebianRoot): Promise<void> {
    await root.shutDown();
    await root.cutPower();
    await root.boot();
  }

  const bothServe = (): Promise<void> =>
    passes(
      'both targets serve',
      async () => expect(await a.shell('tsflannel port ls')).toContain('served by b, c'),
      120_000,
    );

  test('draining and rebooting each target fails no connection', async () => {
    const token = /tsf1\.\S+/.exec(await a.shell('tsflannel init --docker --timeout 60s'))?.[0];
    for (const [name, root] of Object.entries(targets))
      await root.shell(`
        tsflannel join ${token} ${ENTRY} --docker
        docker run -d --restart=always --stop-signal=KILL -p 80:80 ${MOUNTS.join(' ')} tools sh -c 'printf ${name} >index.html; exec busybox httpd -f'`);
    await a.shell('tsflannel port add 80 --on a --to b,c');
    await bothServe();
    const counts = await underLoad(site.client, [ENTRY], async () => {
      for (const [name, root] of Object.entries(targets)) {
        expect(await a.shell(`tsflannel member drain ${name}`)).not.toContain('Forwarded ports');
        await reboot(root);
        await root.shell('tsflannel member resume --timeout 120s');
        await bothServe();
      }
    });
    expect(Object.keys(counts).sort()).toEqual(['b', 'c']);
  });

  test('the drain of the last entry names the port, which returns after a reboot without a quorum', async () => {
    expect(await a.shell('tsflannel member drain')).toContain('80/tcp (last entry host)');
    for (const root of Object.values(targets)) await root.shell('systemctl stop tsflannel');
    await reboot(a);
    await passes(
      'the port is served',
      async () => expect((await request(site.client, ENTRY, 80, 2_000))[0]).toMatch(/^[bc]$/),
      120_000,
    );
  });
});
