/** Both address families on two hosts without an engine; also labels on probes, packet counters and clamped SYNs. */
import koffi from 'koffi';
import { expect, onTestFinished, test } from 'vitest';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { NftablesCounters } from '../../../src/linux/netlink/firewall/nftables.ts';
import { eventually, until } from '../../support/eventually.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import {
  firewallOn,
  labConfig,
  MEMBERS,
  macOf,
  plainContainer,
  runTool,
  twoHosts,
  withIpv6,
} from '../../support/lab/lab-firewall.ts';
import { ping } from '../../support/lab/probes.ts';
import { arrives, type Datagram, isBlocked, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const MTU = 1400;

let a: Host;
let b: Host;
let externalHost: Host;
let ca: Container;
let cb: Container;
let configA: FirewallConfig;
let configB: FirewallConfig;

useLab(async (lab) => {
  ({ a, b, externalHost } = await twoHosts(lab));
  [ca, cb] = await Promise.all([plainContainer(lab, a, 1), plainContainer(lab, b, 2)]);
  [configA, configB] = await Promise.all([setUp(a, ca, 1, b), setUp(b, cb, 2, a)]);
  await externalHost.configure([
    'address add fd00:99:1::99/64 dev eth0 nodad',
    'address add fd00:5:0:1::99/128 dev lo',
    ...['1', '2'].map((n) => `route add fd00:5:0:${n}::/64 via fd00:99:1::1${n}`),
  ]);
});

/** Gives member 1 or 2 its IPv6 side and its firewall. Only member 2 knows that the path between the two is narrow. */
async function setUp(host: Host, container: Container, own: number, peer: Host): Promise<FirewallConfig> {
  const other = 3 - own;
  await host.configure([
    `address add fd00:99:1::1${own}/64 dev eth0 nodad`,
    `address add fd00:5:0:${own}::1/64 dev docker0 nodad`,
    `address add fd00:5:0:${own}::/128 dev lo nodad`,
    `route add fd00:5:0:${other}::/64 via fd00:99:1::1${other}`,
  ]);
  await container.configure([
    `address add fd00:5:0:${own}::2/64 dev eth0 nodad`,
    `route add default via fd00:5:0:${own}::1`,
  ]);
  const subnets = [`10.5.${other}.0/24`, `fd00:5:0:${other}::/64`].map(toCidr);
  const mac = await macOf(peer);
  const peers = subnets.map((subnet) => ({ subnet, iface: 'eth0', mac }));
  const clamps = own === 2 ? subnets.map((subnet) => ({ subnet, mtu: MTU })) : [];
  const config = withIpv6(labConfig(`10.5.${own}.0/24`, MEMBERS, { peers, clamps }), own);
  await firewallOn(host).firewall.apply(config);
  return config;
}

test('containers and hosts reach each other over IPv4 and IPv6, and external hosts are blocked', async () => {
  expect(await seenAs(ca, '10.5.2.2')).toBe('10.5.1.2');
  expect(await seenAs(ca, 'fd00:5:0:2::2')).toBe('fd00:5:0:1::2');
  expect(await seenAs(cb, 'fd00:5:0:1::2')).toBe('fd00:5:0:2::2');
  expect(await seenAs(a, 'fd00:5:0:2::2')).toBe('fd00:99:1::11');
  const blocked = ['10.5.2.2', 'fd00:5:0:2::2'].map((to) => isBlocked(externalHost, to));
  expect(await Promise.all(blocked)).toEqual([true, true]);
});

test("IPv6 packets with a peer's subnet but another MAC are dropped, and neighbour discovery works", async () => {
  const spoofed = { from: externalHost, source: 'fd00:5:0:1::99', to: cb, destination: 'fd00:5:0:2::2' };
  expect(await arrives(spoofed, false)).toBe(false);
  await Promise.all(['eth0', 'docker0'].map((iface) => b.ip(`-6 neighbour flush dev ${iface}`)));
  expect(await seenAs(ca, 'fd00:5:0:2::2')).toBe('fd00:5:0:1::2');
});

test('a restarted agent changes nothing on a configured dual-stack host', async () => {
  const { firewall } = firewallOn(b);
  expect(await firewall.apply(configB)).toBe('unchanged');
  expect(firewall.problems).toEqual([]);
});

test('a probe and its reply are labelled with the path on which the probe arrived', async () => {
  const marks = `table inet probes {
    counter asked {}; counter answered {}; counter asked6 {}; counter answered6 {}; counter others {};
    chain input { type filter hook input priority 0;
      icmp type echo-request ip daddr 10.5.2.0 ip dscp 7 counter name asked
      icmpv6 type echo-request ip6 daddr fd00:5:0:2:: meta mark & 0x30000000 == 0x10000000 counter name asked6
      ip daddr 10.99.1.12 ip dscp != 0 counter name others
    }
    chain output { type filter hook output priority 0;
      icmp type echo-reply ip dscp 7 counter name answered
      icmpv6 type echo-reply meta mark & 0x30000000 == 0x10000000 counter name answered6
    }
  }`;
  await runTool(b, 'nft -f -', marks);
  expect(await ping(a, '10.5.2.0', { source: '10.5.1.0' })).toMatchObject({ received: 1 });
  expect(await ping(a, 'fd00:5:0:2::', { source: 'fd00:5:0:1::' })).toMatchObject({ received: 1 });
  expect(await ping(a, '10.99.1.12')).toMatchObject({ received: 1 });
  const printed = await runTool(b, 'nft list counters table inet probes');
  const counts = [...printed.matchAll(/counter (\w+) \{\s+packets (\d+)/g)].map(
    ([, name, count]) => `${name} ${count}`,
  );
  expect(counts).toEqual(['asked 1', 'answered 1', 'asked6 1', 'answered6 1', 'others 0']);
});

test('IPv4 and IPv6 traffic to a peer is counted, excluding probes and their replies', async () => {
  const [four, six] = [toCidr('10.5.2.0/24'), toCidr('fd00:5:0:2::/64')];
  const counters = inNamespace(a.netns, () => NftablesCounters.open());
  const { firewall } = firewallOn(a, 'nft', null, counters);
  const nobody = ['10.5.7.0/24', '10.5.128.0/20'].map(toCidr);
  const wanted = { ...configA, counted: [four, six, ...nobody] };
  expect(firewall.carried()).toBe(null);
  expect(await firewall.apply(wanted)).toBe('updated');
  const carried = (): readonly (bigint | undefined)[] => {
    const counts = firewall.carried();
    return [four, six, ...nobody].map((subnet) => (counts ? (counts.get(subnet) ?? 0n) : undefined));
  };
  // Sends a probe of our own, then answers two of the other host. They come first, because a count begins a pause.
  await a.run(['ping', '-nc1', '-Q', '0x1c', '-I', '10.5.1.0', '10.5.2.0']);
  expect(await ping(b, '10.5.1.0', { source: '10.5.2.0' })).toMatchObject({ received: 1 });
  expect(await ping(b, 'fd00:5:0:1::', { source: 'fd00:5:0:2::' })).toMatchObject({ received: 1 });
  expect(carried()).toEqual([0n, 0n, 0n, 0n]);
  const send = async (datagram: Datagram) => expect(await arrives(datagram, true)).toBe(true);
  // A program may use the type of service of a probe.
  const setDscp = 'chain out { type filter hook output priority 0; ip protocol udp ip dscp set 7; }';
  await a.run(['nft', `table ip program { ${setDscp}; }`]);
  await send({ from: a, to: cb, destination: '10.5.2.2' });
  await a.run(['nft', 'delete table ip program']);
  await send({ from: ca, to: cb, destination: 'fd00:5:0:2::2' });
  await arrives({ from: ca, to: b, destination: '10.99.1.12' }, false);
  expect(carried()).toEqual([1n, 1n, 0n, 0n]);
  // Neither idle peers nor subnets without a host take up room.
  await a.tryRun(['ping', '-nc1', '-W0.01', '-I', 'eth0', '10.5.99.2']);
  expect([...(counters.read(4, 'tsflannel-traffic', 'tsf-peers-24-busy')?.keys() ?? [])]).toEqual([
    '10.5.2.0',
  ]);
  // A newly started agent leaves the table alone, so the counts stay.
  expect(await firewallOn(a).firewall.apply(wanted)).toBe('unchanged');
  expect(carried()).toEqual([1n, 1n, 0n, 0n]);
  await a.run(['nft', 'delete', 'table', 'ip', 'tsflannel-traffic']);
  expect(firewall.carried()).toBe(null);
  expect(await firewall.apply(wanted)).toBe('repaired');
  await send({ from: ca, to: cb, destination: '10.5.2.2' });
  expect(carried()).toEqual([1n, 1n, 0n, 0n]);
  expect(await firewall.apply({ ...wanted, counted: [] })).toBe('updated');
  expect(await a.run(['nft', 'list', 'tables'])).not.toContain('traffic');
  counters.close();
});

test.each([
  ['10.5', '10.5.1.2', '10.5.2.2', MTU - 40],
  ['fd00:5', 'fd00:5:0:1::2', 'fd00:5:0:2::2', MTU - 60],
])(
  'the MSS of %s SYNs is clamped in both directions by the host that knows the smaller path MTU',
  async (_, toA, toB, size) => {
    const name = `size${size}`;
    const sizes = `table inet ${name} { chain input { type filter hook input priority 0;
    tcp flags syn tcp option maxseg size ${size} counter; }; }`;
    for (const node of [ca, cb]) await runTool(node, 'nft -f -', sizes);
    expect(await seenAs(ca, toB)).toBe(toA);
    for (const node of [ca, cb])
      expect(await node.run(['nft', 'list', 'table', 'inet', name])).toContain('counter packets 1 ');
  },
);

test('a disabled address family keeps only its filters, and forwarding stays on for its containers', async () => {
  const { firewall } = firewallOn(b);
  const four = { ...configB, families: configB.families.slice(0, 1) };
  expect([await firewall.apply(four), await firewall.apply(four)]).toEqual(['updated', 'unchanged']);
  const table = await b.run(['nft', 'list', 'table', 'ip6', 'tsflannel']);
  expect(table.match(/(?:chain|set|map) tsf-\S+/g)).toEqual(['chain tsf-subnet-filter']);
  const rules = await b.run(['ip6tables-save']);
  expect([rules.includes('TSFLANNEL-ROUTING'), rules.includes('TSFLANNEL-FORWARD')]).toEqual([true, false]);
  expect(await b.sysctl('net.ipv6.conf.all.forwarding')).toBe('1');
  expect(await firewall.apply(configB)).toBe('updated');
  expect(await seenAs(ca, 'fd00:5:0:2::2')).toBe('fd00:5:0:1::2');
});

test('a host that takes router advertisements keeps its default route when it begins to forward', async () => {
  const { firewall } = firewallOn(externalHost);
  for (const iface of ['all', 'eth0']) await externalHost.sysctl(`net.ipv6.conf.${iface}.forwarding`, 0);
  await externalHost.sysctl('net.ipv6.conf.eth0.accept_ra', 1);
  await advertise(a);
  const byAdvertisement = async (): Promise<true | undefined> =>
    (await externalHost.ip('-6 route show default')).includes('proto ra') ? true : undefined;
  await eventually('a default route by advertisement', byAdvertisement);
  await firewall.apply({ ...configB, peers: [] });
  expect(await externalHost.sysctl('net.ipv6.conf.all.forwarding')).toBe('1');
  expect(await externalHost.sysctl('net.ipv6.conf.eth0.accept_ra')).toBe('2');
  expect(await byAdvertisement()).toBe(true);
  await firewall.remove();
  expect(await externalHost.sysctl('net.ipv6.conf.all.forwarding')).toBe('0');
  expect(await externalHost.sysctl('net.ipv6.conf.eth0.accept_ra')).toBe('1');
});

/** Sends one router advertisement with a lifetime of half an hour to all nodes on the host's L2. */
async function advertise(from: Host): Promise<void> {
  const [, index = ''] = /^(\d+): eth0/m.exec(await from.ip('-oneline link show dev eth0')) ?? [];
  const libc = koffi.load(null);
  const socket = libc.func('int socket(int domain, int type, int protocol)');
  const setsockopt = libc.func(
    'int setsockopt(int fd, int level, int option, const uint8_t *value, uint32_t length)',
  );
  const sendto = libc.func(
    'long sendto(int fd, const uint8_t *data, size_t length, int flags, const uint8_t *address, uint32_t addressLength)',
  );
  const [AF_INET6, SOCK_RAW, IPPROTO_ICMPV6, IPPROTO_IPV6, IPV6_MULTICAST_HOPS] = [10, 3, 58, 41, 18];
  const fd = inNamespace(from.netns, () => socket(AF_INET6, SOCK_RAW, IPPROTO_ICMPV6));
  // An advertisement is accepted only with a hop limit of 255, which proves that it comes from the link.
  setsockopt(fd, IPPROTO_IPV6, IPV6_MULTICAST_HOPS, Buffer.from(Uint32Array.of(255).buffer), 4);
  const address = Buffer.alloc(28);
  address.writeUInt16LE(AF_INET6, 0);
  Buffer.from('ff020000000000000000000000000001', 'hex').copy(address, 8);
  address.writeUInt32LE(Number(index), 24);
  const message = Buffer.from('86000000400007080000000000000000', 'hex');
  expect(sendto(fd, message, message.length, 0, address, address.length)).toBe(message.length);
  libc.func('int close(int fd)')(fd);
}

test('a busy peer is counted again and again, but not with each packet', async () => {
  const subnet = toCidr('10.5.2.0/24');
  const counters = inNamespace(a.netns, () => NftablesCounters.open());
  onTestFinished(() => counters.close());
  const { firewall } = firewallOn(a, 'nft', null, counters);
  await firewall.apply({ ...configA, counted: [subnet] });

  const PINGS_PER_BURST = 200;
  const countAfterBurst = async (): Promise<bigint> => {
    await ca.run(['ping', '-nqf', '-c', `${PINGS_PER_BURST}`, '10.5.2.2']);
    return firewall.carried()?.get(subnet) ?? 0n;
  };
  const first = await countAfterBurst();
  expect(first).toBeGreaterThan(0n);
  expect(first).toBeLessThan(PINGS_PER_BURST / 2);
  await until('the next count', async () => (await countAfterBurst()) > first);
});
