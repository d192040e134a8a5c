/**
 * Who reaches whom in a cluster with named networks, on real Docker engines. Hosts a and b share an L2, and d is behind
 * VXLAN. Every party sends one UDP datagram to every other, so a packet that gets in counts even if no reply could return.
 */
import { createSocket, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { describe, expect, onTestFinished, test } from 'vitest';
import type { Conclusion } from '../../src/api/why.ts';
import { BootFilters } from '../../src/dataplane/firewall/standby/boot-filters.ts';
import { type DebianEngine, ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { eventually, passes, until } from '../support/eventually.ts';
import type { Agent } from '../support/lab/agent.ts';
import { directPaths, fourHosts, startCluster, voters } from '../support/lab/cluster.ts';
import { Echo } from '../support/lab/echo.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import type { Host } from '../support/lab/lab.ts';
import { vxlanHeader } from '../support/lab/lab-firewall.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { isBlocked, listen, open, PORT, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { execArguments, parseUnit } from '../support/unit-file.ts';

const NAMED = { shop: '10.6', blog: '10.7', back: '10.8' } as const;
/** The host whose container is the one replica of each network's service. */
const REPLICAS: Readonly<Record<string, string>> = { shop: 'd', blog: 'b', back: 'b' };
const NETWORKS = [...Object.keys(NAMED), 'bridge', 'other'];
/** The host port at which each container of `shop` is published. */
const PUBLISHED = 8081;
const UDP_PORT = 9000;
const VXLAN_PORT = 8472;
const AS_NOBODY = ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups'];
/** The wait for datagrams that must be dropped, after all others have arrived. */
const DROPPED_MS = 200;

/** A container, a host, or a forged address of either. */
interface Party {
  readonly name: string;
  /** The Docker network, or `host`, `external` or `forged`. */
  readonly network: string;
  readonly host: string;
  readonly address: string;
  readonly namespace: Namespace;
}

class Site {
  readonly agent: Agent;
  readonly #which: DebianEngine | undefined;
  /** The third byte of this host's slices. */
  readonly slot: number;
  engine!: Engine;
  containers: Party[] = [];

  constructor(agent: Agent, slot: number, which: DebianEngine | undefined) {
    this.agent = agent;
    this.slot = slot;
    this.#which = which;
  }

  get host(): Host {
    return this.agent.host;
  }

  async startEngine(): Promise<void> {
    const flags = [`--bip=${this.agent.gateway}`, '--mtu=1450'];
    this.engine = await startEngine(this.host.netns, this.host.directory, flags, this.#which);
  }

  async startContainers(): Promise<void> {
    const start = async (network: string): Promise<Party> => {
      const ports = network === 'shop' ? ['--publish', `${PUBLISHED}:${PORT}`] : [];
      const { address, namespace } = await this.engine.runContainer(network, [
        '--network',
        network,
        ...ports,
        ...(REPLICAS[network] === this.host.name
          ? ['--label', `io.tsflannel.service=${network}-service`]
          : []),
      ]);
      await listen(namespace);
      return { name: `${network}@${this.host.name}`, network, host: this.host.name, address, namespace };
    };
    this.containers = await Promise.all(NETWORKS.map(start));
  }

  container(network: string): Party {
    const found = this.containers.find((one) => one.network === network);
    if (found === undefined) throw new Error(`no container on ${network}`);
    return found;
  }
}

let [a, b, d] = [] as unknown as [Site, Site, Site];
let sites: readonly Site[];
let external: Host;
/** The hosts with host access, by network. */
const hostAccess = new Map<string, readonly string[]>();
/** The replicas, each with the address of its service. */
const services: Party[] = [];

useLab(async (lab) => {
  const hosts = await fourHosts(lab);
  external = hosts.c;
  await listen(external);
  // Docker sets no policy of DROP on a host that forwards already, which leaves most to tsflannel's rules.
  await hosts.a.sysctl('net.ipv4.ip_forward', 1);
  const cluster = await startCluster([hosts.a, hosts.b, hosts.d]);
  a = new Site(cluster.agent('a'), 1, ENGINES[0]);
  b = new Site(cluster.agent('b'), 2, ENGINES[2]);
  d = new Site(cluster.agent('d'), 3, ENGINES[process.env['TSFLANNEL_TEST_LONG'] === '1' ? 1 : 2]);
  sites = [a, b, d];
  for (const { host } of sites) await listen(host);
  await Promise.all(sites.map((site) => site.startEngine()));
  for (const [name, prefix] of Object.entries(NAMED)) {
    const options = ['--subnet', `${prefix}.0.0/16`, ...(name === 'back' ? ['--internal'] : [])];
    await a.agent.json(['network', 'create', name, ...options]);
  }
  await Promise.all(
    sites.map(async (site) => {
      await site.engine.docker(['network', 'create', 'other']);
      for (const name of Object.keys(NAMED))
        await passes(`network ${name}`, () => site.engine.docker(['network', 'inspect', name]));
      await site.startContainers();
    }),
  );
  await directPaths(cluster.agents);
  for (const replica of sites
    .flatMap(({ containers }) => containers)
    .filter(({ network, host }) => REPLICAS[network] === host)) {
    const name = `${replica.network}-service`;
    const address = await eventually(
      name,
      async () => (await a.agent.ask('names', { name }))[0]?.addresses[0],
    );
    services.push({ ...replica, name, address });
  }
});

async function bind(on: Namespace, address: string, port: number): Promise<Socket> {
  const socket = createSocket({
    type: 'udp4',
    lookup: (name, _, done) => setImmediate(() => inNamespace(on.netns, () => done(null, name, 4))),
  });
  await once(socket.bind(port, address), 'listening');
  return socket;
}

/** Senders that claim an unused address in each host's slice of `shop`, from everywhere but that slice's own bridge. */
async function forgers(): Promise<readonly Party[]> {
  const outsider = { name: 'external', host: external.name, namespace: external };
  const senders = [
    outsider,
    ...sites.flatMap(({ containers }) => containers.filter(({ network }) => network !== 'shop')),
  ];
  const addresses = sites.map(({ slot }) => `${NAMED.shop}.${slot}.200`);
  await Promise.all(
    senders.map(({ namespace }) =>
      namespace.run(['ip', '-batch', '-'], {
        input: addresses.map((ip) => `address replace ${ip}/32 dev lo\n`).join(''),
      }),
    ),
  );
  return senders.flatMap((sender) =>
    addresses.map((address) => ({
      ...sender,
      name: `${sender.name} as ${address}`,
      network: 'forged',
      address,
    })),
  );
}

/** The rule of named networks. `connected` names the hosts that have routes to each other. */
function mayReach(from: Party, to: Party, connected: readonly string[]): boolean {
  if (from.host === to.host) return from.network === 'host' || from.network === to.network;
  const isProgram = from.network === 'host' || from.network === 'gateway';
  const isOnNetwork = isProgram
    ? hostAccess.get(to.network)?.includes(from.host) === true
    : from.network === to.network;
  return isOnNetwork && connected.includes(from.host) && connected.includes(to.host);
}

/**
 * Sends from everybody to every container of a named network, and from those to the shared network. Exactly the allowed
 * datagrams must arrive, with their source unchanged. The external host sends through `gateway`.
 */
async function checkMatrix(connected: readonly Site[], gateway: Site): Promise<void> {
  await external.ip(`route replace 10.4.0.0/14 via ${gateway.host.address}`);
  await external.ip(`route replace 10.9.0.0/16 via ${gateway.host.address}`);
  const containers = sites.flatMap((site) => site.containers);
  const hosts = [...sites.map(({ host }) => host), external].map((host) => ({
    name: host.name,
    network: host === external ? 'external' : 'host',
    host: host.name,
    address: '0.0.0.0',
    namespace: host,
  }));
  const gateways = sites.map(({ host, slot }) => {
    const address = `${NAMED.shop}.${slot}.1`;
    return {
      name: `${host.name} as ${address}`,
      network: 'gateway',
      host: host.name,
      address,
      namespace: host,
    };
  });
  const senders = [...containers, ...hosts, ...gateways, ...(await forgers())];
  const isTested = (from: Party, to: Party): boolean =>
    from.namespace !== to.namespace &&
    !(from.network === 'gateway' && from.host === to.host) &&
    (to.network in NAMED || (to.network === 'bridge' && from.network in NAMED));
  const names = connected.map(({ host }) => host.name);
  const arrived = new Set<string>();
  const expected: string[] = [];
  const sockets = await Promise.all(
    containers.map(async (to) =>
      (await bind(to.namespace, '0.0.0.0', UDP_PORT)).on('message', (message, { address }) => {
        const [name, source] = message.toString().split('|');
        arrived.add(
          `${name} > ${to.name}${[address, '0.0.0.0'].includes(source ?? '') ? '' : ` from ${address}`}`,
        );
      }),
    ),
  );
  try {
    for (const from of senders) {
      const socket = await bind(from.namespace, from.address, 0);
      sockets.push(socket);
      for (const to of containers.filter((one) => isTested(from, one))) {
        // A host's program appears as the gateway of the network that it sends to.
        const isTranslated = from.network === 'gateway' && to.network !== 'shop';
        const source = isTranslated
          ? ` from ${from.address.replace(NAMED.shop, to.address.slice(0, 4))}`
          : '';
        if (mayReach(from, to, names)) expected.push(`${from.name} > ${to.name}${source}`);
        // A drop on the sender's own host makes the call fail.
        await new Promise((sent) => socket.send(`${from.name}|${from.address}`, UDP_PORT, to.address, sent));
      }
    }
    // On a timeout the comparison below names the missing datagrams.
    await until('the allowed datagrams', () => expected.every((pair) => arrived.has(pair)), 20_000).catch(
      () => undefined,
    );
    await delay(DROPPED_MS);
    expect([...arrived].sort()).toEqual(expected.sort());
  } finally {
    for (const socket of sockets) socket.close();
  }
  await checkServiceAddresses(senders, names);
  await checkHostServices(connected);
  await checkTunnelPort(connected);
}

/** A service address leads to its replica from the network's containers and from hosts with access, and from nowhere else. */
async function checkServiceAddresses(senders: readonly Party[], connected: readonly string[]): Promise<void> {
  const arrived = new Set<string>();
  const receivers = await Promise.all(
    services.map(async (to) =>
      (await bind(to.namespace, '0.0.0.0', UDP_PORT + 1)).on('message', (name) =>
        arrived.add(`${name} > ${to.name}`),
      ),
    ),
  );
  // Without host access, the host of a replica is refused too.
  const expected = senders.flatMap((from) =>
    services
      .filter((to) => mayReach(from, { ...to, host: '' }, [...connected, '']))
      .map((to) => `${from.name} > ${to.name}`),
  );
  const sendAll = async (): Promise<boolean> => {
    for (const from of senders) {
      const socket = await bind(from.namespace, from.address, 0);
      for (const to of services)
        await new Promise((sent) => socket.send(from.name, UDP_PORT + 1, to.address, sent));
      socket.close();
    }
    await delay(DROPPED_MS);
    return expected.every((pair) => arrived.has(pair));
  };
  // The balancing rules follow a change a moment after the others. A datagram that must not arrive counts in any round.
  await until('the allowed datagrams', sendAll, 20_000).catch(() => undefined);
  for (const socket of receivers) socket.close();
  expect([...arrived].sort()).toEqual(expected.sort());
}

/** A container of the internal network reaches the services of its own host, and of no other. */
async function checkHostServices(connected: readonly Site[]): Promise<void> {
  const pairs = connected.flatMap((from) => connected.map((to) => [from, to] as const));
  const blocked = pairs.map(([from, to]) => {
    const [{ namespace }, gateway] = [from.container('back'), `${NAMED.back}.${to.slot}.1`];
    return from === to ? seenAs(namespace, gateway).then(() => false) : isBlocked(namespace, gateway);
  });
  expect(await Promise.all(blocked)).toEqual(pairs.map(([from, to]) => from !== to));
}

/**
 * Neither a container of any host nor an unprivileged user of a connected one gets a VXLAN packet of the cluster out. The
 * external host stands in for a peer, whose kernel would consume the packet. Another VNI shows that the way is open.
 */
async function checkTunnelPort(connected: readonly Site[]): Promise<void> {
  const receiver = await bind(external, '0.0.0.0', VXLAN_PORT);
  const arrived: string[] = [];
  receiver.on('message', (message) => arrived.push(`${message.subarray(8)} VNI ${message[6]}`));
  const packets = (sender: string) =>
    [1, 2].map((vni) => Buffer.concat([vxlanHeader(vni), Buffer.from(sender)]));
  const containers = sites.flatMap((site) => site.containers).filter(({ network }) => network !== 'back');
  for (const { name, namespace } of containers) {
    const socket = await bind(namespace, '0.0.0.0', 0);
    for (const packet of packets(name))
      await new Promise((sent) => socket.send(packet, VXLAN_PORT, external.address, sent));
    socket.close();
  }
  const users = connected.map(({ host }) => ({ host, name: `nobody@${host.name}` }));
  for (const { host, name } of users)
    for (const packet of packets(name))
      await host.tryRun([...AS_NOBODY, 'bash', '-c', `cat >/dev/udp/${external.address}/${VXLAN_PORT}`], {
        input: packet.toString('latin1'),
      });
  const expected = [...containers, ...users].map(({ name }) => `${name} VNI 2`);
  // Each sender's packet with the cluster's VNI left before this one.
  await until('the other VNI', () => arrived.length >= expected.length, 20_000).catch(() => undefined);
  receiver.close();
  expect(arrived.sort()).toEqual(expected.sort());
}

/** Checks what Docker defines: outbound traffic except from the internal network, and published ports. */
async function checkDockerPaths(site: Site): Promise<void> {
  const { host } = site;
  expect(await seenAs(site.container('shop').namespace, external.address)).toBe(host.address);
  expect(await isBlocked(site.container('back').namespace, external.address)).toBe(true);
  expect(await seenAs(external, host.address, PUBLISHED)).toBe(external.address);
  const clients = sites.flatMap(({ containers }) => containers.filter(({ network }) => network !== 'back'));
  for (const { namespace } of clients) expect(await seenAs(namespace, host.address, PUBLISHED)).not.toBe('');
  // The gateways of an internal network are addresses of hosts, at which the published port would be a way out.
  for (const other of sites)
    expect(
      await isBlocked(other.container('back').namespace, `${NAMED.back}.${site.slot}.1`, PUBLISHED),
    ).toBe(true);
}

// Each test leaves the hosts in a state from which the later ones can start.
describe('named networks on Docker 20.10 and 28', () => {
  test('containers reach their own network on all hosts from the first packet, and nothing else reaches them', async () => {
    await checkMatrix(sites, a);
    await checkMatrix(sites, b);
  });

  test('outbound traffic and published ports work, and an internal network has no way out', async () => {
    await Promise.all(sites.map(checkDockerPaths));
  });

  test("an unprivileged user of a host reaches the shared network's containers through the tunnel", async () => {
    const { address } = d.container('bridge');
    // As on a host with several uplinks. It clears the mark of the tunnel's packets.
    const restoreMark = ['OUTPUT', '-t', 'mangle', '-j', 'CONNMARK', '--restore-mark'];
    await a.host.run(['iptables', '-A', ...restoreMark]);
    onTestFinished(async () => void (await a.host.run(['iptables', '-D', ...restoreMark])));
    expect(await a.host.run([...AS_NOBODY, 'bash', '-c', `cat </dev/tcp/${address}/${PORT}`])).toBe(
      `${a.agent.tunnelAddress}\n`,
    );
  });

  test.each(['bridge', 'shop'])(
    'a ban in DOCKER-USER ends an open connection to a published port on %s',
    async (network) => {
      const echo = ['nc', '-ll', '-p', '7', '-e', 'cat'];
      await b.engine.runContainer('echo', ['--network', network, '--publish', '7007:7'], echo);
      const socket = await eventually('an echo', async () => {
        const attempt = open(external, b.host.address, 7007);
        attempt.write('before');
        await once(attempt, 'data');
        return attempt;
      });
      const ban = [
        'DOCKER-USER',
        '-s',
        external.address,
        '-p',
        'tcp',
        '-j',
        'REJECT',
        '--reject-with',
        'tcp-reset',
      ];
      // Behind tsflannel's rule, where the agent moves a ban that was inserted in front.
      await b.host.run(['iptables', '-A', ...ban]);
      socket.write('after');
      await expect(once(socket, 'data')).rejects.toThrow('ECONNRESET');
      await b.host.run(['iptables', '-D', ...ban]);
      await b.engine.docker(['rm', '--force', 'echo']);
    },
  );

  test('a container on two networks is reached on both from another host', async () => {
    const proxy = await d.engine.runContainer('proxy', ['--network', 'shop']);
    await d.engine.docker(['network', 'connect', 'blog', 'proxy']);
    await listen(proxy.namespace);
    const [onBlog = ''] = /10\.7\.3\.\d+/.exec(await proxy.namespace.run(['ip', '-4', 'address'])) ?? [];
    const [shop, blog] = [b.container('shop'), b.container('blog')];
    expect(await seenAs(shop.namespace, proxy.address)).toBe(shop.address);
    expect(await seenAs(blog.namespace, onBlog)).toBe(blog.address);
    expect(await seenAs(proxy.namespace, blog.address)).toBe(onBlog);
    expect(await isBlocked(shop.namespace, onBlog)).toBe(true);
    await d.engine.docker(['rm', '--force', 'proxy']);
  });

  test('why explains a drop between networks', async () => {
    const codeOf = async (from: string | null, to: string): Promise<string> => {
      const source = from === null ? [] : ['--from', a.container(from).address];
      return JSON.parse((await a.agent.cli(['why', to, ...source, '--json'])).stdout).conclusion.code;
    };
    const codes = await Promise.all([
      codeOf('blog', d.container('shop').address),
      codeOf('bridge', d.container('shop').address),
      codeOf('shop', d.container('bridge').address),
      codeOf('back', external.address),
      codeOf('shop', d.container('shop').address),
      codeOf(null, `${a.container('shop').address}:${PORT}`),
      codeOf(null, `${NAMED.shop}.77.2`),
    ]);
    expect(codes).toEqual([
      ...Array(3).fill('networks-isolated'),
      'network-internal',
      'works',
      'local',
      'no-lease',
    ]);
  });

  test('why tests a port of a container on another host, and names a rule that blocks it', async () => {
    const why = async (from: Site, port: number, options: readonly string[] = []): Promise<Conclusion> => {
      const args = ['why', `${d.container('shop').address}:${port}`, ...options, '--json'];
      return JSON.parse((await from.agent.cli(args)).stdout).conclusion;
    };
    const rule = ['FORWARD', '-t', 'mangle', '-p', 'tcp', '--dport', '5432', '-j', 'DROP'];
    await d.host.run(['iptables', '-I', ...rule]);
    const [open, closed, blocked] = await Promise.all([
      why(a, PORT, ['--from', a.container('shop').address]),
      why(b, PORT + 1),
      why(a, 5432, ['--from', a.container('shop').address]),
    ]);
    await d.host.run(['iptables', '-D', ...rule]);
    expect([open, closed, blocked]).toMatchObject([
      { code: 'works' },
      { code: 'port-closed' },
      { code: 'firewall-there', text: expect.stringContaining('--dport 5432 -j DROP') },
    ]);
  });

  test('ps and connections name the containers of all hosts, a drop between networks and a stopped container', async () => {
    const [shop, blog, server] = [a.container('shop'), a.container('blog'), d.container('shop')];
    await voters([a.agent, b.agent, d.agent], 3);
    await b.engine.docker([
      'run',
      '-d',
      '--name',
      'job',
      '--network',
      'blog',
      'busybox',
      'sh',
      '-c',
      'exit 1',
    ]);
    await listen(server.namespace, [6000]);
    await seenAs(shop.namespace, server.address, 6000);
    await seenAs(b.container('other').namespace, d.host.address, PUBLISHED);
    expect(await isBlocked(blog.namespace, server.address, 6000)).toBe(true);
    await passes('the lists', async () => {
      const { containers, connections } = await a.agent.ask('applications', { withConnections: true });
      const lines = connections.map(
        ({ client, server: to, port, outcome }) =>
          `${client.name}@${client.node?.name} > ${to.name}@${to.node?.name}:${port} ${outcome}`,
      );
      expect(lines.filter((line) => line.includes(':6000 '))).toEqual([
        'blog@a > shop@d:6000 dropped',
        'shop@a > shop@d:6000 established',
      ]);
      expect(lines).toContain(`other@b > shop@d:${PORT} established`);
      expect(
        containers.filter(({ node, name }) => node.name === 'b' && /job|shop|other/.test(name)),
      ).toMatchObject([
        { name: 'job', state: 'stopped', exitCode: 1, networks: [{ name: 'blog', addresses: [] }] },
        { name: 'other', state: 'running', networks: [{ name: 'other', kind: 'local', names: [] }] },
        {
          name: 'shop',
          image: 'busybox',
          ports: [{ protocol: 'tcp', port: PORT, hostPort: PUBLISHED }],
          networks: [{ name: 'shop', kind: 'named', addresses: [b.container('shop').address] }],
        },
      ]);
    });
    await b.engine.docker(['rm', 'job']);
  });

  test('doctor finds no fault with the routes and containers of named networks', async () => {
    await passes('doctor finds no fault', async () => {
      const { problems, results } = await d.agent.doctor();
      expect(results.flatMap(({ findings }) => findings).filter(({ text }) => text.includes('shop'))).toEqual(
        [],
      );
      expect(problems.filter((problem) => /^D(01|04|17) /.test(problem))).toEqual([]);
    });
  });

  test('host access opens a network to the programs of the chosen hosts, and to nobody else', async () => {
    const { address } = d.container('shop');
    const advice = 'network update shop --host-access=';
    expect((await a.agent.cli(['why', address])).stdout.replace(/\s+/g, ' ')).toContain(`${advice}a"`);
    await b.agent.json(['network', 'update', 'shop', '--host-access=a', '--timeout', '60s']);
    await b.agent.json(['network', 'update', '--host-access', 'back', '--timeout', '60s']);
    hostAccess.set('shop', ['a']).set('back', ['a', 'b', 'd']);
    await checkMatrix(sites, a);
    for (const network of ['shop', 'back'] as const)
      for (const { namespace, address } of [b, d].map((site) => site.container(network)))
        expect(await seenAs(a.host, address), namespace.name).toBe(`${NAMED[network]}.1.1`);
    await Promise.all(sites.map(checkDockerPaths));
    expect(await a.agent.ask('ping', { target: address, size: null })).toMatchObject({ result: 'answered' });
    expect((await b.agent.refused(['ping', address])).fix).toContain(`${advice}a,b"`);
    expect((await b.agent.cli(['network', 'inspect', 'shop'])).stdout).toMatch(/^host access +a$/m);
  });

  test('isolation and traffic continue while the agents are killed, and host access and services return without a quorum', async () => {
    await Promise.all(sites.map(({ agent }) => agent.kill()));
    await checkMatrix(sites, b);
    await a.host.run(['nft', 'delete table ip tsflannel-networks; delete table ip tsflannel-services']);
    await a.agent.agent();
    await passes('host access', () => seenAs(a.host, d.container('shop').address));
    await checkServiceAddresses([a.container('shop')], ['a']);
    await Promise.all([b, d].map(({ agent }) => agent.agent()));
  });

  test('switching host access off ends open connections to other hosts, and no others', async () => {
    const echo = (site: Site): Promise<Echo> =>
      Echo.open(a.host, site.container('shop').namespace, site.container('shop').address);
    using remote = await echo(d);
    using local = await echo(a);
    await a.agent.json(['network', 'update', 'shop', '--no-host-access', '--timeout', '60s']);
    hostAccess.delete('shop');
    expect([await remote.echoes(), await local.echoesTimes(1)]).toEqual([false, true]);
    await checkMatrix(sites, a);
  });

  test('after down the networks of a host stay closed, and its addresses cannot be forged elsewhere', async () => {
    await a.agent.stop();
    expect((await a.agent.cli(['down'])).stdout).toContain('tsflannel-networks');
    await passes('b has lost the path to a', async () => {
      expect((await b.agent.status()).peers.find(({ name }) => name === 'a')?.path).toBe('down');
    });
    await checkMatrix([b, d], a);
    await checkMatrix([b, d], b);
    await checkDockerPaths(a);
  });

  test('after a boot without the agent the networks of a host stay closed', async () => {
    await a.agent.stop();
    await a.agent.cli(['down']);
    await a.engine.stop();
    await a.host.run(['nft', 'flush', 'ruleset']);
    const units = join(a.host.directory, 'etc/systemd/system');
    mkdirSync(units, { recursive: true });
    writeFileSync(join(units, 'docker.service'), '[Service]\nExecStart=/usr/sbin/dockerd\n');
    const bootFilters = new BootFilters(a.host.directory);
    await bootFilters.sync('bridge', { vxlan: { port: VXLAN_PORT, vni: 1 } });
    for (const { key, value } of parseUnit(readFileSync(bootFilters.path('bridge'), 'utf8')))
      if (key === 'ExecStartPre') await a.host.run(execArguments(value.slice(1)));
    await a.startEngine();
    await a.startContainers();
    await checkMatrix([b, d], a);
    await a.agent.agent();
    await directPaths(sites.map(({ agent }) => agent));
  });

  test("isolation and traffic are back after a flush, without Docker's own rules", async () => {
    for (const { host } of sites) await host.run(['nft', 'flush', 'ruleset']);
    for (const { host } of sites)
      await passes('the repair', async () => {
        // A pass that was under way at the flush restores only the parts that it had not read yet.
        for (const table of ['tsflannel', 'tsflannel-networks'])
          await host.run(['nft', `list table ip ${table}`]);
        expect(await host.run(['iptables-save'])).toContain('--mark 0x40000000');
      });
    await checkMatrix(sites, a);
    await checkMatrix(sites, b);
  });
});
