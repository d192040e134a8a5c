/** Forwarded ports with real agents and kernels. Host a is the only voter and the entry. test/docker/ports.long.test.ts has real Docker. */
import type { Socket } from 'node:dgram';
import { once } from 'node:events';
import { afterAll, describe, expect, test } from 'vitest';
import { toIp } from '../../../src/lib/net/ip.ts';
import { becomes, eventually, passes } from '../../support/eventually.ts';
import { containing } from '../../support/expected.ts';
import { routed } from '../../support/lab/cluster.ts';
import { udpPacket } from '../../support/lab/crafted-packets.ts';
import { refuses, writeTools } from '../../support/lab/firewall-tools.ts';
import {
  askUdp,
  CLIENT,
  Publisher,
  type Site,
  serveUdp,
  siteWithClient,
} from '../../support/lab/forwarded-ports.ts';
import { difference, hostState } from '../../support/lab/host-state.ts';
import type { Container, Host, Lab } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { bind, isBlocked, listen, open, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { makeWire } from '../../support/lab/wire.ts';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const ENTRY = '10.99.1.11';
/** The transit address of b for a. */
const TRANSIT = '247.0.32.1';
const FORGED = '203.0.113.66';

let lab: Lab;
let site: Site;
let a: Publisher;
let b: Publisher;
let c: Publisher;
let neighbour: Container;
let server: Container;
let serverSocket: Socket;
/** One UDP flow of the client, through all steps. */
let flow: Socket;
const found = new Map<Host, readonly string[]>();

useLab(async (created) => {
  lab = created;
  site = await siteWithClient(lab);
  a = await Publisher.on(await site.host('a', 11));
  b = await Publisher.on(await site.host('b', 12));
  c = await Publisher.on(await site.host('c', 13));
  for (const { host } of [a, b])
    await host.run(['sysctl', 'net.ipv4.conf.all.rp_filter=1', 'net.ipv4.conf.all.src_valid_mark=1']);
  const { token } = await a.init();
  await b.join(token, [ENTRY], ['--learner']);
  neighbour = await a.publish(lab, [5000]);
  server = await b.publish(lab, [7000, 7100]);
  await listen(server, [7000, 7100]);
  await listen(a.host, [22]);
  await listen(b.host, [7001]);
  serverSocket = await serveUdp(server, 7000);
  flow = (await bind(site.client, CLIENT, 0)).unref();
  // As ufw with the documented rule, and as a VPN server that masquerades everything.
  for (const { host } of [a, b])
    await shell(host, 'iptables -A INPUT -p udp --dport 8472 ! -s 10.99.1.0/24 -j DROP');
  await shell(a.host, 'iptables -t nat -A POSTROUTING -p tcp --dport 7000 -j MASQUERADE');
  await routed([a, b]);
  for (const agent of [a, b]) {
    await agent.ask('resync', {});
    // The kernel updates a new bridge's state in the background, which takes seconds on a busy machine.
    await passes('the bridge is up', async () =>
      expect(await agent.host.ip('link show docker0')).toContain('state UP'),
    );
    found.set(agent.host, await kernelState(agent.host));
  }
});

afterAll(async () => {
  for (const agent of [a, b, c]) await agent[Symbol.asyncDispose]();
});

const shell = (on: Namespace, line: string): Promise<string> => on.run(['sh', '-ec', line]);
const printed = async (agent: Publisher, line: string): Promise<string> =>
  (await agent.cli(line.split(' '))).stdout.replace(/\s+/g, ' ');
const prints = (agent: Publisher, line: string, expected: string | RegExp): Promise<string> =>
  becomes(`tsflannel ${line}`, () => printed(agent, line), containing(expected));
const flowReaches = (name: string): Promise<void> =>
  passes(`the UDP flow reaches ${name}`, async () =>
    expect(await askUdp(flow, ENTRY, 7000)).toBe(`${name} ${CLIENT}`),
  );

/** Without the main tables, which follow the paths. */
async function kernelState(host: Host): Promise<readonly string[]> {
  const rules = (await hostState(host)).filter(
    (line) => !/table \w+ tsflannel(-traffic|-names)? /.test(line),
  );
  const others = await shell(
    host,
    'ip rule; ip -brief -4 address; ip route show table all | grep -F 247. || true',
  );
  return [...rules, ...others.split('\n')];
}

async function isRefused(port: number): Promise<boolean> {
  const socket = open(site.client, ENTRY, port);
  const error = await once(socket, 'connect', { signal: AbortSignal.timeout(500) }).catch(
    (failure) => failure,
  );
  socket.destroy();
  return error.code === 'ECONNREFUSED';
}

test('port add refuses a port on which a program of the entry listens, and adds no other port', async () => {
  const params = { ports: ['7000', '22'], on: ['a'], to: ['b'] };
  await expect(a.ask('portAdd', params)).rejects.toThrow('22/tcp by a program');
  expect(await a.ask('portList', {})).toEqual([]);
});

test("the container sees the client's address once port add returns, also in a UDP flow that began before", async () => {
  expect(await askUdp(flow, ENTRY, 7000, 1, 50)).toBeNull();
  const output = await printed(a, 'port add 7000 7001 7000-7001/udp 2222:7000 --on a --to b');
  expect(output).toContain('2222:7000/tcp a b served by b');
  expect(output).toContain('No running container on b publishes 7001/tcp.');
  for (const port of [7000, 2222]) expect(await seenAs(site.client, ENTRY, port)).toBe(CLIENT);
  await flowReaches('bc');
});

test("the hosts and their containers reach the port, with the entry's address", async () => {
  for (const from of [a.host, b.host, neighbour, server])
    expect(await seenAs(from, ENTRY, 7000), from.name).toBe(ENTRY);
});

test('why and doctor agree with real connections', async () => {
  await prints(b, 'why a:2222', /^works: a forwards 2222:7000\/tcp to b/);
  await becomes('doctor', () => b.doctor(), {
    problems: expect.not.arrayContaining([expect.stringMatching(/route|device|rule-|neighbour/)]),
  });
});

test('a container with its stop signal gets no new connection, and keeps its flows', async () => {
  b.report('kill');
  await passes('connections are refused', async () => expect(await isRefused(7000)).toBe(true));
  await flowReaches('bc');
  b.report('start');
  await passes('connections succeed', () => seenAs(site.client, ENTRY, 7000));
});

test('replies keep their way when a VPN adds the routing rules of wg-quick', async () => {
  const rules = ['not fwmark 51820 table 51820', 'table main suppress_prefixlength 0'];
  await b.host.configure([
    'route add default via 10.99.1.1 table 51820',
    ...rules.map((rule) => `rule add ${rule}`),
  ]);
  expect(await seenAs(site.client, ENTRY, 7000)).toBe(CLIENT);
  await b.host.configure(rules.map((rule) => `rule delete ${rule}`));
  await b.ask('resync', {});
});

test('an entry with source routing replies by the card that the client used', async () => {
  const second = '203.0.113.42';
  await a.host.configure([
    `link add eth1 up type veth peer name line2 netns ${site.router.netns}`,
    `address add ${second}/28 dev eth1`,
  ]);
  await site.router.configure(['link set line2 up', 'address add 203.0.113.33/28 dev line2']);
  makeWire(site.router, 'line2');
  // As a provider does, the first line drops the address of the second.
  await shell(site.router, `iptables -A FORWARD ! -i line2 -s ${second} -j DROP`);
  await a.host.configure([
    'route add default via 203.0.113.33 table 100',
    'rule add from 203.0.113.32/28 lookup 100',
  ]);
  await passes('the client connects', async () =>
    expect(await seenAs(site.client, second, 7000)).toBe(CLIENT),
  );
  expect(await askUdp(flow, second, 7000)).toBe(`bc ${CLIENT}`);
  expect(await seenAs(site.client, ENTRY, 7000)).toBe(CLIENT);
  expect(await seenAs(neighbour, second, 7000)).toBe(ENTRY);
  // The foreign rule matches this client's own packets too.
  expect(await seenAs(site.router, second, 7000)).toBe('203.0.113.33');
  await a.host.configure(['rule delete from 203.0.113.32/28 lookup 100', 'link delete eth1']);
  await becomes('the rules', () => a.host.ip('rule'), expect.not.stringContaining('lookup 100'));
});

describe('without agents', () => {
  /** Deletes the matching rules of a chain, or runs a command. Resolves to what undoes that. */
  type Removal = () => Promise<() => Promise<unknown>>;

  const rules =
    (on: () => Publisher, chain: string, match: string): Removal =>
    async () => {
      const { host } = on();
      const place = `ip tsflannel-transit tsf-${chain}`;
      const listing = await host.run(['nft', `list chain ${place}`]);
      const load = (text: string): Promise<string> =>
        host.run(['nft', '-f', '-'], { input: `flush chain ${place}\n${text}` });
      await load(
        listing
          .split('\n')
          .filter((line) => !line.includes(match))
          .join('\n'),
      );
      return () => load(listing);
    };
  const command =
    (on: () => Publisher, remove: string, restore: string): Removal =>
    async () => {
      await shell(on().host, remove);
      return () => shell(on().host, restore);
    };
  const onA = (): Publisher => a;
  const onB = (): Publisher => b;
  const connects = async (): Promise<boolean> => !(await isBlocked(site.client, ENTRY, 7000));

  /** Whether the container is spared a tunnel packet that a program sends. */
  async function ignoresTunnelPacket(
    from: Namespace,
    to: string,
    wrapper: readonly string[] = [],
  ): Promise<boolean> {
    const mac = (await shell(b.host, 'cat /sys/class/net/flannel-ports/address')).replace(/\W/g, '');
    const inner = udpPacket({ from: toIp(FORGED), to: toIp(TRANSIT) }, [999, 7000], Buffer.from('x'));
    const packet = Buffer.concat([Buffer.from(`0800000000194900${mac}0200000000010800`, 'hex'), inner]);
    const senders: string[] = [];
    serverSocket.on('message', (_, { address }) => senders.push(address));
    await from.tryRun([...wrapper, 'bash', '-c', `base64 -d >/dev/udp/${to}/8472`], {
      input: packet.toString('base64'),
    });
    // The client's datagram arrives after it.
    await flowReaches('bc');
    return !senders.includes(FORGED);
  }

  /** Whether no such packet arrives in a namespace during an action. */
  async function seesNo(on: Namespace, match: string, action: () => Promise<unknown>): Promise<boolean> {
    await on.run([
      'nft',
      `table ip seen { chain in { type filter hook prerouting priority -500; ${match} counter; }; }`,
    ]);
    await action();
    return (await shell(on, 'nft list table ip seen; nft delete table ip seen')).includes('packets 0 ');
  }

  test('forwarding goes on', async () => {
    await Promise.all([a.stop(), b.stop()]);
    expect(await seenAs(site.client, ENTRY, 7000)).toBe(CLIENT);
    await site.router.ip(`route add ${TRANSIT} via ${ENTRY}`);
    // As on a path through a tunnel, masquerading gives the packets of containers the base address.
    await shell(
      a.host,
      `iptables -t nat -I POSTROUTING -d ${b.tunnelAddress} -j SNAT --to ${a.tunnelAddress}`,
    );
  });

  const RP_FILTER = 'sysctl net.ipv4.conf.flannel-ports.rp_filter';
  const RULE = 'iif flannel-ports lookup main protocol 139';
  const GUARDS: readonly (readonly [string, () => Promise<boolean>, Removal])[] = [
    [
      'a strict reverse path filter passes clients',
      connects,
      command(onB, `${RP_FILTER}=0`, `${RP_FILTER}=2`),
    ],
    [
      'src_valid_mark passes replies',
      connects,
      command(onB, `ip rule delete ${RULE}`, `ip rule add ${RULE}`),
    ],
    [
      'a firewall in INPUT passes the tunnel',
      connects,
      command(onB, 'iptables -D INPUT -j TSFLANNEL-TRANSIT', 'iptables -I INPUT -j TSFLANNEL-TRANSIT'),
    ],
    [
      "Docker's FORWARD policy passes clients",
      connects,
      command(onA, 'iptables -D FORWARD -j TSFLANNEL-PORTS', 'iptables -I FORWARD 2 -j TSFLANNEL-PORTS'),
    ],
    [
      'an entry reaches no other published port',
      () => isBlocked(a.host, TRANSIT, 7100, ENTRY),
      rules(onB, 'arrivals', 'drop'),
    ],
    [
      'a client reaches no program of the target',
      () => isBlocked(site.client, ENTRY, 7001),
      rules(onB, 'input', 'refuse'),
    ],
    ["the target's own refusal reaches the client", () => isRefused(7001), rules(onB, 'own-replies', 'mark')],
    [
      'the LAN reaches no transit address',
      () => seesNo(server, 'ip saddr 10.99.1.1', () => isBlocked(site.router, TRANSIT, 7000)),
      rules(onA, 'prerouting', 'drop'),
    ],
    [
      'no packet to a transit address leaves by the LAN',
      () => seesNo(site.router, 'ip daddr 247.0.0.0/8', () => isBlocked(a.host, '247.9.9.9')),
      rules(onA, 'postrouting', 'daddr'),
    ],
    [
      'no packet from a transit address leaves by the LAN',
      () => seesNo(site.router, `ip saddr ${TRANSIT}`, () => isBlocked(b.host, CLIENT, 80, TRANSIT)),
      rules(onB, 'postrouting', 'saddr'),
    ],
    [
      'a LAN machine forges no client',
      () => ignoresTunnelPacket(site.router, b.host.address),
      rules(onB, 'unwrapped', 'drop'),
    ],
    [
      'a container of the entry forges no client',
      () => ignoresTunnelPacket(neighbour, b.tunnelAddress),
      rules(onA, 'outer-forward', 'drop'),
    ],
    [
      'a user of the entry forges no client',
      () => ignoresTunnelPacket(a.host, b.tunnelAddress, ['setpriv', '--reuid=65534']),
      rules(onA, 'outer-output', 'drop'),
    ],
    [
      'a target reaches its entry',
      async () => !(await isBlocked(b.host, ENTRY, 7000)),
      rules(onA, 'sources', '@tsf-targets'),
    ],
    [
      'a container of the entry reaches the port',
      async () => !(await isBlocked(neighbour, ENTRY, 7000)),
      rules(onA, 'sources', 'docker0'),
    ],
    [
      'a foreign masquerade does not hide the client',
      async () => (await connects()) && (await seenAs(site.client, ENTRY, 7000)) === CLIENT,
      rules(onA, 'sources', 'snat to ip saddr'),
    ],
    [
      "the server's segments fit the tunnel",
      () => seesNo(server, 'tcp option maxseg size > 1360', connects),
      rules(onA, 'clamp', 'maxseg'),
    ],
    [
      "the client's segments fit the tunnel",
      () => seesNo(site.client, 'tcp option maxseg size > 1360', connects),
      rules(onB, 'clamp', 'maxseg'),
    ],
  ];

  test.each(GUARDS)('%s, thanks to its rule', async (_, holds, remove) => {
    expect(await holds()).toBe(true);
    const restore = await remove();
    expect(await holds().finally(restore), 'without the rule').toBe(false);
  });
});

test('a restart keeps the device, and a target restores all its state without a quorum', async () => {
  await shell(a.host, 'iptables -t nat -D POSTROUTING 1');
  await shell(
    b.host,
    'ip link delete flannel-ports; nft delete table ip tsflannel-transit; ip rule flush protocol 139',
  );
  await b.agent();
  expect(await eventually('a connection', () => seenAs(site.client, ENTRY, 7000))).toBe(CLIENT);
  const device = await a.host.ip('link show flannel-ports');
  await a.agent();
  await a.ask('resync', {});
  expect(await a.host.ip('link show flannel-ports')).toBe(device);
  await passes('the port is served', async () =>
    expect((await a.ask('portList', {}))[0]?.entries).toMatchObject([{ state: 'served' }]),
  );
});

test('port rm cuts the flows, and leaves nothing behind', async () => {
  expect(await a.json('port rm 7000 7001 7000-7001/udp 2222'.split(' '))).toMatchObject({ unconfirmed: [] });
  for (const [host, before] of found)
    await passes(`${host.name} is as before`, async () => {
      expect(difference(before, await kernelState(host))).toEqual([]);
      expect(await shell(host, 'cat /proc/net/nf_conntrack')).not.toMatch(
        /=247\.\S+ dst=\S+ sport=7000|dst=247\.\S+ \S+ dport=7000/,
      );
    });
  expect(await askUdp(flow, ENTRY, 7000, 1, 50)).toBeNull();
});

if (IS_LONG) {
  test('a host that joins under "all" keeps its own port, and forwards the others', async () => {
    await a.json('port add 7000 7100 --on all --to b'.split(' '));
    await listen(c.host, [7100]);
    await c.join(await a.createToken(), [ENTRY], ['--learner']);
    await passes('c forwards', async () =>
      expect(await seenAs(site.client, c.host.address, 7000)).toBe(CLIENT),
    );
    // A forwarded connection of a target would have the entry's address.
    expect(await seenAs(b.host, c.host.address, 7100)).toBe(b.host.address);
    await c.reports('port-clash', 'The host keeps');
  });

  test('a named entry goes on forwarding when a program listens later, and warns', async () => {
    await a.json('port add 7100 --on a --to b'.split(' '));
    await listen(a.host, [7100]);
    await a.reports('port-clash', 'reach the target host instead');
    expect(await seenAs(b.host, ENTRY, 7100)).toBe(ENTRY);
  });

  test('a UDP flow leaves a target whose container ends, or whose firewall drops the tunnel', async () => {
    await a.json('port add 7000/udp --on a --to b,c'.split(' '));
    await flowReaches('bc');
    await serveUdp(await c.publish(lab, [7000]), 7000);
    b.report('die');
    await flowReaches('cc');
    b.report('start');
    await shell(c.host, `iptables -I INPUT -s ${a.tunnelAddress} -p udp --dport 8472 -j DROP`);
    await flowReaches('bc');
    await prints(a, 'port ls', 'Host c does not respond through the tunnel');
  });

  test('an entry restores forwarding without a quorum', async () => {
    await a.json('port add 2222:7000 --on c --to b'.split(' '));
    await Promise.all([a.kill(), c.kill()]);
    await shell(c.host, 'ip link delete flannel-ports; nft flush ruleset');
    await c.agent();
    await passes('c forwards', async () =>
      expect(await seenAs(site.client, c.host.address, 2222)).toBe(CLIENT),
    );
    await a.agent();
  });

  test('a host whose transit table is refused has no tunnel, says so, and keeps its routes', async () => {
    await c.stop();
    await shell(c.host, 'nft delete table ip tsflannel-transit');
    c.host.useTools(`${c.host.directory}/refusing`);
    writeTools(c.host.tools, { nft: [refuses('tsflannel-transit', 'Error: not on this host')] });
    await c.agent();
    await c.reports('ports-not-forwarded', 'not on this host');
    await becomes('the devices of c', () => c.host.ip('link'), expect.not.stringContaining('flannel-ports'));
    await routed([a, b, c]);
    writeTools(c.host.tools, {});
    await c.restart();
    await passes('c forwards', () => seenAs(site.client, c.host.address, 2222));
  });

  test('leave and down leave nothing behind', async () => {
    await b.json(['leave', '--yes']);
    await prints(a, 'port ls', 'None of its target hosts is a member of the cluster.');
    await c.json(['down', '--yes']);
    for (const { host } of [b, c])
      expect((await kernelState(host)).join('\n')).not.toMatch(/flannel-(ports|transit)|247\.|0x2000/i);
  });
}
