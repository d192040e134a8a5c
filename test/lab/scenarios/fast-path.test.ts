/**
 * The fast path on host a, whose agent has only the capabilities of its service. Host b is on the same LAN, and d is
 * reached through VXLAN. Both follow the switch in the network configuration.
 */
import { once } from 'node:events';
import { afterAll, describe, expect, test } from 'vitest';
import { VERDICT_MS } from '../../../src/dataplane/fast-path/layout.ts';
import { becomes, eventually, passes, readOnce, until } from '../../support/eventually.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent } from '../../support/lab/agent.ts';
import { BusyConnections, receiveInBatches } from '../../support/lab/batches.ts';
import {
  addIpv6,
  configFile,
  containers,
  DUAL_STACK,
  directPaths,
  fourHosts,
  type Hosts,
  type Named,
  routed,
  routeHas,
} from '../../support/lab/cluster.ts';
import { connectPair, Echo, type EchoOptions } from '../../support/lab/echo.ts';
import {
  addAdminTable,
  becomesFast,
  ECHOES_TO_QUALIFY,
  filtered,
  filteredSoFar,
  ServiceAgent,
  skipsDevice,
  staysOrdinary,
} from '../../support/lab/fast-path.ts';
import type { Container, Lab } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const SYSCTLS = ['be_liberal', 'ignore_invalid_rst'].map((name) => `net.netfilter.nf_conntrack_tcp_${name}`);
/** The first variants in the regular suite, and all in the long run. */
const some = <T>(count: number, variants: readonly T[]): readonly T[] =>
  IS_LONG ? variants : variants.slice(0, count);

describe('the fast path', () => {
  let lab: Lab;
  let hosts: Hosts;
  let a: Agent;
  let b: Agent;
  let named: { readonly client: Container; readonly server: Container };
  let service: string;
  let box: Named<Container>;
  const engines: FakeEngine[] = [];

  useLab(async (made) => {
    lab = made;
    hosts = await fourHosts(lab);
    await addIpv6(hosts);
    engines.push(await FakeEngine.start(), await FakeEngine.start());
    const [first, second] = engines.map(({ socket }) => ({ DOCKER_HOST: `unix://${socket}` }));
    a = new ServiceAgent(hosts.a, undefined, first);
    b = new Agent(hosts.b, undefined, second);
    const d = new Agent(hosts.d);
    await addAdminTable(hosts.a);
    const config = configFile(hosts.a, { ...DUAL_STACK, FastPath: true });
    const { token } = await a.init(['--config', config, '--healthz-port', '8099']);
    await Promise.all([b, d].map((agent) => agent.join(token, [hosts.a.address], ['--learner'])));
    await routed([a, b, d]);
    box = await containers(lab, [a, b, d]);
    await directPaths([a, b]);
  });
  afterAll(() => Promise.all(engines.map((engine) => engine[Symbol.asyncDispose]())));

  const nft = (command: string): Promise<string> => hosts.a.run(['nft', command]);
  const tc = (command: string): Promise<string> => hosts.a.run(['tc', ...command.split(' ')]);
  const toB = (options?: EchoOptions): Promise<Echo> =>
    Echo.open(box('a'), box('b'), box('b').address, options);
  async function fastToB(options?: EchoOptions): Promise<Echo> {
    const echo = await toB(options);
    await becomesFast(hosts.a, echo);
    return echo;
  }
  async function fastToService(options?: EchoOptions): Promise<Echo> {
    const echo = await Echo.open(named.client, named.server, named.server.address, {
      ...options,
      via: service,
    });
    await becomesFast(hosts.a, echo);
    return echo;
  }
  /** A connection to the service, of which conntrack has missed more than a TCP window. The result uses and closes it. */
  async function beyondWindow(): Promise<() => Promise<void>> {
    const { client, server } = await connectPair(named.client, named.server, service);
    server.pipe(server);
    client.resume();
    const exchange = async (): Promise<void> => {
      client.write(Buffer.alloc(8 << 20));
      await until('the data has come back', () => client.bytesRead === client.bytesWritten);
    };
    await sendUntilFast(exchange);
    return async () => {
      await exchange();
      client.end();
      await once(client, 'close');
    };
  }
  /** The values of the sysctls that suspend conntrack's window checks. */
  const suspended = (): Promise<string[]> => Promise.all(SYSCTLS.map((key) => hosts.a.sysctl(key)));
  /** A rule that lasts until the result is disposed. */
  async function rule(chain: string, text: string): Promise<AsyncDisposable> {
    await nft(`add rule inet admin ${chain} ${text}`);
    return { [Symbol.asyncDispose]: async () => void (await nft(`flush chain inet admin ${chain}`)) };
  }
  const veth = async (): Promise<string> =>
    (await hosts.a.ip('-brief link show master docker0')).split('@')[0] ?? '';
  const isCut = (echo: Echo): Promise<void> =>
    until('the connection is cut', async () => !(await echo.echoes()) && !(await echo.echoes()));
  const fastPackets = async (): Promise<number> => (await a.status()).fastPath?.fastPackets ?? 0;
  /** Counted by the firewall and by `status`, with no packet between the two reads, such as a delayed acknowledgement. */
  const ordinaryPackets = (): Promise<{ readonly filtered: number; readonly shown: number }> =>
    eventually('no packet passes the firewall while the status is read', async () => {
      const filtered = await filteredSoFar(hosts.a);
      const shown = (await a.status()).fastPath?.ordinaryPackets ?? 0;
      return (await filteredSoFar(hosts.a)) === filtered ? { filtered, shown } : undefined;
    });
  /** Repeats `send` until the fast path carries some of its packets. */
  async function sendUntilFast(send: () => Promise<void>): Promise<void> {
    const before = await readOnce(fastPackets());
    await until('packets take the fast path', async () => {
      await send();
      return (await fastPackets()) > before + 20;
    });
  }
  /** Matches both ports, because the server's may have been the port of an earlier client, whose entry is still there. */
  const conntrackEntry = async (clientPort: number | undefined, port: number): Promise<string | undefined> =>
    (await hosts.a.run(['cat', '/proc/net/nf_conntrack']))
      .split('\n')
      .find((line) => line.includes(` sport=${clientPort} dport=${port} `));

  test.each([
    ['tcp', 0, 'b'],
    ['udp', 0, 'd'],
    ['tcp', 1, 'd'],
    ['udp', 1, 'b'],
  ] as const)(
    'carries %s to address %i of a container on %s, past the firewall',
    async (protocol, family, to) => {
      using echo = await Echo.open(box('a'), box(to), box(to).addresses[family] ?? '', { protocol });
      await becomesFast(hosts.a, echo);
    },
  );

  test('status and metrics count the packets of both paths', async () => {
    const interfaces = ['eth0', 'flannel-v6.1', 'flannel.1', await veth()];
    // The last packets of the connections before may still be counted between the two reads.
    await passes('status and metrics agree', async () => {
      const { fastPath, problems } = await a.status();
      expect(problems.filter(({ code }) => /fast-path|firewall|foreign/.test(code))).toEqual([]);
      expect(fastPath?.interfaces.toSorted()).toEqual(interfaces);
      expect(Math.min(fastPath?.fastPackets ?? 0, fastPath?.ordinaryPackets ?? 0)).toBeGreaterThan(10);
      const metrics = await hosts.a.run(['curl', '-s', '--noproxy', '*', 'http://127.0.0.1:8099/metrics']);
      expect(metrics).toContain(`tsflannel_fast_path_packets_total{path="fast"} ${fastPath?.fastPackets}\n`);
    });
    await a.prints(['status'], /fast path +\d+% of \d+ packets/);
  });

  test.each([
    [0, 'b'],
    [1, 'd'],
  ] as const)(
    'learns and counts packets that arrive in batches from address %i on %s',
    async (family, peer) => {
      await using _ = await receiveInBatches(hosts.a, hosts.near);
      const to = { ip: box(peer).addresses[family] ?? '', port: 7200 };
      const count = 100;
      using connections = new BusyConnections(box('a'), box(peer), to, count);
      const before = await ordinaryPackets();
      const startMs = performance.now();
      connections.exchange(40);
      const renewals = Math.floor((performance.now() - startMs) / VERDICT_MS);
      const after = await ordinaryPackets();
      const ordinary = after.filtered - before.filtered;
      const shown = after.shown - before.shown;
      expect(ordinary / count, 'of 80 packets on each connection').toBeLessThan(20 + 4 * renewals);
      expect(shown / ordinary).toBeCloseTo(1, 1);
    },
  );

  test('carries the connections of a named network', async () => {
    await a.json(['network', 'create', 'back']);
    const [client, server] = await Promise.all(
      [a, b].map((agent, index) => namedContainer(lab, agent, engines[index], 'back')),
    );
    if (client === undefined || server === undefined) throw new Error('a container is missing');
    using echo = await Echo.open(client, server, server.address);
    await becomesFast(hosts.a, echo);
    named = { client, server };
  });

  test('carries TCP and UDP to a service address, with valid checksums', async () => {
    await engines[1]?.runReplica('api', 'back', named.server.address);
    service = await eventually('the service is balanced', async () =>
      /chain tsf-to-(\S+)/.exec(await nft('list table ip tsflannel-services'))?.[1]?.replaceAll('-', '.'),
    );
    // Without offload, the containers compute and verify each checksum.
    for (const offload of ['off', 'on']) {
      for (const end of Object.values(named))
        await end.run(['ethtool', '-K', 'eth0', 'tx', offload, 'rx', offload]);
      using _tcp = await fastToService();
      using _udp = await fastToService({ protocol: 'udp' });
    }
  });

  test('a new drop of its replica cuts a cached service connection', async () => {
    using echo = await fastToService();
    await using _ = await rule('early', `ip daddr ${named.server.address} drop`);
    await isCut(echo);
  });

  test('admits a connection within a few requests, while the agent is frozen', async () => {
    a.program.kill('SIGSTOP');
    using _thaw = { [Symbol.dispose]: () => void a.program.kill('SIGCONT') };
    using echo = await Echo.open(named.client, named.server, named.server.address, { via: service });
    expect(await filtered(hosts.a, echo, 30)).toBeLessThan(30);
  });

  test.each([
    ['early', 'saddr'],
    ['late', 'daddr'],
  ])('a new drop in the chain %s by %s cuts a cached connection', async (chain, side) => {
    using echo = await fastToB({ protocol: 'udp' });
    await using _ = await rule(chain, `ip ${side} ${box('b').address} drop`);
    await isCut(echo);
  });

  test('a drop that causes no event cuts a cached connection', async () => {
    await nft('add set inet admin banned { type ipv4_addr; flags dynamic; }');
    await using _ = await rule('early', 'ip saddr @banned drop');
    await nft('add rule inet admin early icmp type echo-request add @banned { ip saddr }');
    using echo = await fastToB({ protocol: 'udp' });
    await box('a').tryRun(['ping', '-c1', '-W0.1', box('b').address]);
    await isCut(echo);
  });

  test('a connection that has not passed the rules in one direction is not cached in the other', async () => {
    await using _ = await rule('late', `ip saddr ${box('b').address} drop`);
    const before = await readOnce(fastPackets());
    using echo = await toB({ protocol: 'udp' });
    for (let sent = 0; sent < 3 * ECHOES_TO_QUALIFY; sent += 9)
      await Promise.all(Array.from({ length: 9 }, () => echo.echoes(0)));
    expect(await readOnce(fastPackets())).toBe(before);
  });

  test.each(
    some(4, [
      ['a packet mark in one direction', 'tcp', 'ct direction reply meta mark set 1'],
      ['a connection mark', 'udp', 'ct mark set 1'],
      ['a conntrack helper', 'tcp', 'meta l4proto tcp ct helper set "ftp"'],
      ['a rewritten header', 'tcp', 'ip dscp set cs1'],
      ['a connection mark', 'tcp', 'ct mark set 1'],
    ] as const),
  )('a connection with %s stays on the ordinary path (%s)', async (_, protocol, statement) => {
    await nft('add ct helper inet admin ftp { type "ftp" protocol tcp; }');
    await using _rule = await rule('early', statement);
    using echo = await toB({ protocol });
    expect(await staysOrdinary(hosts.a, echo)).toBe(true);
  });

  test.each(some(1, ['notrack', 'ct zone set 1']))(
    'a connection under "%s" stays on the ordinary path',
    async (statement) => {
      await nft('add chain inet admin first { type filter hook prerouting priority -300; }');
      await using _ = await rule('first', `ip saddr 10.5.0.0/16 ip protocol udp ${statement}`);
      using echo = await toB({ protocol: 'udp' });
      expect(await staysOrdinary(hosts.a, echo)).toBe(true);
    },
  );

  test('every DNS query passes the rules', async () => {
    using echo = await toB({ protocol: 'udp', port: 53 });
    expect(await filtered(hosts.a, echo, 30)).toBeGreaterThanOrEqual(30);
  });

  test.each(some(1, ['out', 'fwd']))(
    'a new IPsec policy (dir %s) cuts a cached connection in clear text',
    async (direction) => {
      using echo = await fastToB({ protocol: 'udp' });
      const selector = `${direction === 'out' ? 'dst' : 'src'} ${box('b').address} dir ${direction}`;
      await hosts.a.ip(
        `xfrm policy add ${selector} tmpl src ${hosts.a.address} dst ${hosts.b.address} proto esp mode tunnel`,
      );
      await isCut(echo).finally(() => hosts.a.ip('xfrm policy flush'));
    },
  );

  test("the tunnel's packets do not inherit the mark of admission", async () => {
    await using _ = await rule('late', 'udp dport 8472 meta mark & 0x04000000 != 0 drop');
    using echo = await Echo.open(box('a'), box('d'), box('d').address, { protocol: 'udp' });
    expect(await echo.echoesTimes(ECHOES_TO_QUALIFY)).toBe(true);
  });

  if (IS_LONG)
    test('a cached connection that gets a connection mark leaves the fast path', async () => {
      using echo = await fastToB();
      await using _ = await rule('early', 'ct mark set 1');
      await until('nothing is bypassed', () => staysOrdinary(hosts.a, echo));
    });

  test('a connection that a rule mirrors to another machine stays on the ordinary path', async () => {
    const monitor = hosts.a.address.replace(/\d+$/, '77');
    await hosts.a.ip(`neighbour add ${monitor} lladdr 02:00:00:00:00:77 dev eth0`);
    const mirror = `ip daddr ${box('b').address} dup to ${monitor} device eth0`;
    await nft(`table ip mirror { chain c { type filter hook forward priority 10; ${mirror}; }; }`);
    using echo = await toB({ protocol: 'udp' });
    const isOrdinary = await staysOrdinary(hosts.a, echo);
    await nft('delete table ip mirror');
    expect(isOrdinary).toBe(true);
  });

  test('a connection whose port is translated stays on the ordinary path', async () => {
    await nft('add chain inet admin ports { type nat hook postrouting priority 50; }');
    await using _ = await rule(
      'ports',
      `ip daddr ${box('b').address} ip protocol tcp snat ip to ${box('a').address}:999`,
    );
    using echo = await toB();
    expect(await staysOrdinary(hosts.a, echo)).toBe(true);
  });

  test('the first packet of a cached connection from another MAC address is dropped', async () => {
    using echo = await fastToB({ protocol: 'udp' });
    const forge = `udp sport ${echo.port} ether saddr set 02:00:00:00:00:99`;
    await hosts.near.run([
      'nft',
      `table netdev forge { chain c { type filter hook ingress device b-eth0 priority 0; ${forge}; }; }`,
    ]);
    expect([await echo.echoes(), await echo.echoes()]).toEqual([false, false]);
  });

  test('a stream is not invalid to conntrack, and its reset arrives and closes the entry', async () => {
    const { port, client, server } = await connectPair(box('a'), box('b'), box('b').address);
    const chunk = Buffer.alloc(1 << 20);
    const send = async (chunks: number): Promise<void> => {
      for (let sent = 0; sent < chunks; sent++) if (!client.write(chunk)) await once(client, 'drain');
      await until('the stream has arrived', () => server.bytesRead === client.bytesWritten);
    };
    server.resume();
    await sendUntilFast(() => send(60));
    // Beyond 2 GiB, conntrack would take the reset for an old one.
    await send(IS_LONG ? 3_000 : 10);
    const reset = once(server, 'error');
    const { localPort } = client;
    client.resetAndDestroy();
    expect(await reset).toMatchObject([{ code: 'ECONNRESET' }]);
    // An agent that stops does not wait for the end of the round.
    if (!IS_LONG) await a.restart();
    await passes('the entry is closed', async () =>
      expect(await conntrackEntry(localPort, port)).toMatch(/ \d\d? CLOSE /),
    );
  });

  test('many connections are cached at once', async () => {
    const echoes = await Promise.all(Array.from({ length: IS_LONG ? 40 : 6 }, () => toB()));
    await until('most packets take the fast path', async () => {
      const before = (await a.status()).fastPath?.ordinaryPackets ?? 0;
      for (const echo of echoes) await echo.echoesTimes(200);
      return ((await a.status()).fastPath?.ordinaryPackets ?? 0) - before < 100 * echoes.length;
    });
    for (const echo of echoes) echo[Symbol.dispose]();
  });

  test('a foreign tc filter that is added later sees every packet', async () => {
    const port = await veth();
    using echo = await fastToB({ protocol: 'udp' });
    await hosts.a.configure([
      'link add tap type veth peer name tap-peer',
      'link set tap up',
      'link set tap-peer up',
    ]);
    await tc(`qdisc add dev ${port} clsact`);
    await tc(
      `filter add dev ${port} ingress protocol ip u32 match ip protocol 17 0xff action mirred egress mirror dev tap continue`,
    );
    await until('the programs are behind the filter', async () =>
      (await tc(`filter show dev ${port} egress`)).includes('tsflannel'),
    );
    await becomesFast(hosts.a, echo);
    const mirrored = async (): Promise<number> =>
      Number(/Sent \d+ bytes (\d+) pkt/.exec(await tc(`-s filter show dev ${port} ingress`))?.[1]);
    const before = await mirrored();
    await echo.echoesTimes(30);
    expect((await mirrored()) - before).toBe(30);
    await tc(`qdisc delete dev ${port} clsact`);
  });

  test.each(
    some(1, [
      ['veth', 'root tbf rate 1gbit burst 1mb latency 10ms', 'root', 'tbf'],
      ['docker0', 'root tbf rate 1gbit burst 1mb latency 10ms', 'root', 'tbf'],
      ['eth0', 'ingress', 'ingress', 'ingress'],
    ]),
  )('%s is skipped while it has the qdisc "%s"', async (device, qdisc, parent, kind) => {
    const name = device === 'veth' ? await veth() : device;
    using echo = await fastToB();
    await tc(`qdisc add dev ${name} ${qdisc}`);
    await a.shows({ fastPath: { skipped: [{ name, reason: `has the qdisc ${kind}` }] } });
    expect(await staysOrdinary(hosts.a, echo)).toBe(true);
    await tc(`qdisc delete dev ${name} ${parent}`);
  });

  test('a container that is recreated with the same address is served again', async () => {
    using _old = await fastToB();
    await hosts.a.ip(`link delete ${await veth()}`);
    const gateway = a.gateway;
    const again = await lab.container('again', hosts.a, {
      address: `${box('a').address}/24`,
      gateway,
      mtu: 1430,
    });
    const before = box;
    box = (name) => (name === 'a' ? again : before(name));
    using _new = await fastToB();
  });

  test('a cached connection follows its peer into the tunnel', async () => {
    using echo = await fastToB({ protocol: 'udp' });
    const drop =
      'type filter hook ingress devices = { a-eth0, b-eth0 } priority 0; ip daddr 10.5.0.0/16 drop';
    await hosts.near.run(['nft', `table netdev cloud { chain c { ${drop}; }; }`]);
    await Promise.all([
      routeHas(hosts.a, b.subnet, 'dev flannel.1'),
      routeHas(hosts.b, a.subnet, 'dev flannel.1'),
    ]);
    await becomesFast(hosts.a, echo);
  });

  test("a named network's connection to a service address then skips the VXLAN device", async () => {
    using echo = await fastToService();
    await skipsDevice(hosts.a, echo);
  });

  test("an idle connection keeps conntrack's timeout for established ones", async () => {
    const { port, client, server } = await connectPair(box('a'), box('b'), box('b').address);
    server.resume();
    const send = async (bytes: number): Promise<void> => {
      client.write(Buffer.alloc(bytes));
      await once(server, 'data');
    };
    await sendUntilFast(async () => {
      for (let sent = 0; sent < 30; sent++) await send(1);
    });
    // Data that takes the ordinary path for its size is acknowledged on the fast path, if the verdicts are fresh.
    let bytes = 1;
    await until('the entry has the timeout for unacknowledged data', async () => {
      for (let sent = 0; sent < 8; sent++) await send(++bytes);
      return / (2\d\d|300) ESTABLISHED/.test((await conntrackEntry(client.localPort, port)) ?? '');
    });
    if (!IS_LONG) await a.restart();
    await passes('the timeout is five days', async () =>
      expect(await conntrackEntry(client.localPort, port)).toMatch(/ 43\d{4} ESTABLISHED/),
    );
    for (const socket of [client, server]) socket.destroy();
  });

  test("stopping the agent restores conntrack's sysctls, and a service connection continues", async () => {
    const finish = await beyondWindow();
    expect(await suspended()).toEqual(['1', '1']);
    await a.stop();
    expect(await suspended()).toEqual(['0', '0']);
    expect(await nft('list tables')).not.toContain('fast');
    await finish();
    await a.agent();
  });

  if (IS_LONG)
    test('a sysctl that another program turns off is turned on again', async () => {
      using _ = await fastToB();
      for (const key of SYSCTLS) await hosts.a.sysctl(key, 0);
      await passes('both are on', async () => expect(await suspended()).toEqual(['1', '1']));
    });

  let finishAfterKill: () => Promise<void>;

  test('after kill -9 connections continue on the ordinary path', async () => {
    await tc('qdisc add dev eth0 clsact');
    await until('eth0 has filters', async () =>
      (await tc('filter show dev eth0 egress')).includes('tsflannel'),
    );
    await tc(`qdisc add dev ${await veth()} clsact`);
    await until('the veth has filters', async () =>
      (await tc(`filter show dev ${await veth()} egress`)).includes('tsflannel'),
    );
    using echo = await fastToB();
    const finish = await beyondWindow();
    finishAfterKill = await beyondWindow();
    await a.kill();
    await until('nothing is bypassed', () => staysOrdinary(hosts.a, echo));
    await finish();
  });

  test('an agent without the fast path removes what a killed agent has left', async () => {
    await a.agent(['--fast-path=false']);
    await becomes('the filters', () => tc('filter show dev eth0 egress'), '');
    await becomes('the sysctls', suspended, ['0', '0']);
    await finishAfterKill();
    await a.kill();
  });

  test("down leaves no trace of a killed agent, and keeps the administrator's sysctl", async () => {
    await hosts.a.sysctl('net.netfilter.nf_conntrack_tcp_be_liberal', 1);
    await a.agent(['--fast-path']);
    using _ = await fastToB();
    await a.kill();
    const port = await veth();
    expect(await tc(`filter show dev ${port} egress`)).toContain('tsflannel');
    await a.json(['down', '--yes']);
    expect(await suspended()).toEqual(['1', '0']);
    expect(await nft('list tables')).not.toContain('fast');
    for (const side of ['ingress', 'egress']) expect(await tc(`filter show dev ${port} ${side}`)).toBe('');
    expect(await tc(`qdisc show dev ${port}`)).toContain('clsact');
  });
});

/** A container on the bridge that the agent has had its engine create for a named network. */
async function namedContainer(
  lab: Lab,
  agent: Agent,
  engine: FakeEngine | undefined,
  network: string,
): Promise<Container> {
  const spec = (await eventually(`${agent.host.name} has the network`, () =>
    engine?.networks.find(({ Name }) => Name === network),
  )) as unknown as {
    IPAM: { Config: [{ Gateway: string; Subnet: string }] };
    Options: Record<string, string>;
  };
  const [{ Gateway, Subnet }] = spec.IPAM.Config;
  const length = Subnet.replace(/.*\//, '');
  return lab.container(`n${agent.host.name}`, agent.host, {
    address: `${Gateway.replace(/\d+$/, '2')}/${length}`,
    gateway: `${Gateway}/${length}`,
    bridge: spec.Options['com.docker.network.bridge.name'] ?? '',
    mtu: 1430,
  });
}
