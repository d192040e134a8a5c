/** The isolation tables on a real kernel, without Docker: the cases that the matrix with real engines does not have. */

import { once } from 'node:events';
import { beforeAll, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import type { HostFirewall } from '../../../src/dataplane/firewall/host-firewall.ts';
import type {
  FirewallConfig,
  FirewallFamily,
  FirewallNetworks,
} from '../../../src/dataplane/firewall/rules/config.ts';
import { admitsSlice } from '../../../src/dataplane/firewall/rules/foreign/docker-needs.ts';
import { internetChecksum } from '../../../src/lib/net/checksum.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { Mac } from '../../../src/lib/net/mac.ts';
import type { Exec } from '../../../src/linux/firewall/exec.ts';
import { NftablesCounters } from '../../../src/linux/netlink/firewall/nftables.ts';
import { udpPacket } from '../../support/lab/crafted-packets.ts';
import { startNftablesDocker } from '../../support/lab/docker-rules.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Container, Host, Lab } from '../../support/lab/lab.ts';
import {
  allowing,
  allRules,
  firewallOn,
  iptables,
  labConfig,
  MEMBERS,
  macOf,
  plainContainer,
  toolsOf,
  twoHosts,
  vxlanHeader,
} from '../../support/lab/lab-firewall.ts';
import { PacketTap } from '../../support/lab/packet-tap.ts';
import { arrives, bind, isBlocked, listen, PORT, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** Two networks of different sizes. In both, the host with slot N has its gateway at `prefix(N)` + 1. */
const NETWORKS = {
  large: {
    bridge: 'tsfl-0000000001',
    range: '10.6.0.0/16',
    length: 24,
    at: (n: number, i: number) => `10.6.${n}.${i}`,
  },
  small: {
    bridge: 'tsfl-0000000002',
    range: '10.7.1.0/24',
    length: 28,
    at: (n: number, i: number) => `10.7.1.${16 * n + i}`,
  },
};

interface Side {
  readonly slot: number;
  readonly host: Host;
  readonly mac: Mac;
  readonly firewall: HostFirewall;
  readonly large: Container;
  readonly small: Container;
}

let [a, b] = [] as unknown as [Side, Side];
let lab: Lab;
let external: Host;
let onDefault: Container;

useLab(async (made) => {
  lab = made;
  const hosts = await twoHosts(lab);
  external = hosts.externalHost;
  onDefault = await plainContainer(lab, hosts.a, 1);
  await external.ip('route add 10.6.0.0/15 via 10.99.1.11');
  const make = async (host: Host, slot: number): Promise<Side> => {
    const container = async (name: keyof typeof NETWORKS): Promise<Container> => {
      const { bridge, range, length, at } = NETWORKS[name];
      const suffix = range.slice(range.indexOf('/'));
      const created = await lab.container(`${name}${slot}`, host, {
        bridge,
        address: at(slot, 2) + suffix,
        gateway: at(slot, 1) + suffix,
      });
      await host.ip(`route add ${at(3 - slot, 0)}/${length} via ${MEMBERS[2 - slot]}`);
      await listen(created);
      return created;
    };
    await iptables(host, 'nft', '-P FORWARD DROP');
    const { firewall } = firewallOn(host);
    return {
      slot,
      host,
      mac: await macOf(host),
      firewall,
      large: await container('large'),
      small: await container('small'),
    };
  };
  [a, b] = [await make(hosts.a, 1), await make(hosts.b, 2)];
});
beforeEach(async () => {
  await Promise.all([a, b].map((side) => side.firewall.apply(configOf(side))));
});

function configOf(
  { slot }: Side,
  named: Partial<FirewallNetworks> = {},
  more: Partial<FirewallFamily> = {},
): FirewallConfig {
  const config = labConfig(`10.5.${slot}.0/24`, MEMBERS);
  const local = Object.values(NETWORKS).map(({ bridge, range, length, at }) => ({
    bridge,
    range: toCidr(range),
    slice: toCidr(`${at(slot, 0)}/${length}`),
    internal: false,
  }));
  const holders = [
    { slot: 3 - slot, subnet: toCidr(`10.5.${3 - slot}.0/24`), iface: 'eth0', mac: (slot === 1 ? b : a).mac },
  ];
  const families = config.families.map((family) => ({
    ...family,
    ...more,
    named: { local, holders, clamps: [], ...named },
  }));
  return { ...config, families };
}

const localOf = (side: Side) => configOf(side).families[0]?.named?.local ?? [];

test('networks of different sizes are connected within, and apart from each other', async () => {
  expect(await seenAs(a.large, b.large.address)).toBe(a.large.address);
  expect(await seenAs(b.small, a.small.address)).toBe(b.small.address);
  await iptables(a.host, 'nft', '-I FORWARD -j ACCEPT');
  expect(await arrives({ from: a.large, to: a.small, destination: a.small.address }, false)).toBe(false);
  await iptables(a.host, 'nft', '-D FORWARD -j ACCEPT');
});

test.each([
  ['both options', { hasOptions: true }, true],
  ['no option', { hasOptions: false }, false],
  ['only the mark', { hasOptions: true, routesDirectly: false }, false],
  ['only direct routing', { hasOptions: true, acceptedMark: null }, false],
  ['another mark', { hasOptions: true, acceptedMark: 2 }, false],
])(
  "with %s of Docker's nftables backend, the verdict on a protected network agrees with its packets",
  async (_, options, passes) => {
    const { bridge: device, range: subnet } = NETWORKS.large;
    const container = a.large.address;
    await startNftablesDocker(a.host, { subnet, container, device }, { ...options, isUnprotected: false });
    onTestFinished(async () => void (await a.host.run(['nft', 'delete', 'table', 'ip', 'docker-bridges'])));
    await a.firewall.apply(configOf(a));

    expect(await arrives({ from: b.large, to: a.large, destination: container }, passes)).toBe(passes);
    expect(admitsSlice(a.firewall.dockerBridges, toCidr('10.6.1.0/24'))).toBe(passes);
  },
);

test("networks are isolated on a kernel without nftables' arp family", async () => {
  const tools = toolsOf(a.host, 'nft');
  const withoutArp: Exec = (argv, input) => tools(argv, input?.replaceAll('table arp', 'table unsupported'));
  await a.host.run(['nft', 'flush', 'ruleset']);
  await firewallOn(a.host, 'nft', null, null, withoutArp).firewall.apply(configOf(a));
  expect(await a.host.run(['nft', 'list', 'tables'])).not.toContain('table arp');
  expect(await seenAs(b.large, a.large.address)).toBe(b.large.address);
  expect(await isBlocked(a.small, a.large.address)).toBe(true);
});

test("a peer cannot send from a third host's slice, even one that has the peer's slot bits of another size", async () => {
  await b.host.run(['nft', 'delete', 'table', 'ip', 'tsflannel-networks']);
  // In a /24, the last byte 34 would be in slot 2.
  await b.host.ip('address add 10.6.3.34/32 dev lo');
  const datagram = { from: b.host, to: a.large, destination: a.large.address };
  expect(await arrives({ ...datagram, source: '10.6.2.1' }, true)).toBe(true);
  expect(await arrives({ ...datagram, source: '10.6.3.34' }, false)).toBe(false);
});

test('iptables accepts nothing while the isolation table is missing', async () => {
  await a.host.run(['nft', 'delete', 'table', 'ip', 'tsflannel-networks']);
  expect(await arrives({ from: b.large, to: a.large, destination: a.large.address }, false)).toBe(false);
});

test('allowed sources do not reach named networks', async () => {
  await a.firewall.apply(allowing(configOf(a), '10.0.0.0/8'));
  await iptables(a.host, 'nft', '-I FORWARD -j ACCEPT');
  expect(await arrives({ from: external, to: a.large, destination: a.large.address }, false)).toBe(false);
  await iptables(a.host, 'nft', '-D FORWARD -j ACCEPT');
});

test("proxy ARP answers for other hosts' slices, but not for the local slice or another range", async () => {
  const isAnswered = async (ip: string): Promise<boolean> =>
    (await a.large.tryRun(['busybox', 'arping', '-f', '-w', '1', '-I', 'eth0', ip])).code === 0;
  const answers = await Promise.all(
    ['10.6.2.9', '10.6.1.9', b.small.address, external.address].map(isAnswered),
  );
  expect(answers).toEqual([true, false, false, false]);
});

test("a container cannot send the cluster's VXLAN packets through its host's masquerade", async () => {
  const rules = ['-I FORWARD -p udp -j ACCEPT', '-t nat -I POSTROUTING -p udp -d 10.99.1.12 -j MASQUERADE'];
  await iptables(a.host, 'nft', ...rules);
  for (const from of [a.small, onDefault]) {
    const datagram = { from, to: b.host, destination: b.host.address, port: 8472 };
    expect(await arrives({ ...datagram, payload: vxlanHeader(2) }, true)).toBe(true);
    expect(await arrives({ ...datagram, payload: vxlanHeader(1) }, false)).toBe(false);
  }
  await iptables(a.host, 'nft', ...rules.map((rule) => rule.replace('-I', '-D')));
});

describe.each([1, 0])('with bridge-nf-call-iptables=%d, a container that is a gateway', (hasNetfilter) => {
  let client: Container;
  let gateway: Container;
  beforeAll(async () => {
    const [own, other] = [`10.6.1.${10 + hasNetfilter}/16`, `10.6.1.${20 + hasNetfilter}/16`];
    const { bridge } = NETWORKS.large;
    gateway = await lab.container(`gw${hasNetfilter}`, a.host, {
      bridge,
      address: own,
      gateway: '10.6.1.1/16',
    });
    client = await lab.container(`client${hasNetfilter}`, a.host, { bridge, address: other, gateway: own });
    await listen(client);
    await gateway.run([
      'sh',
      '-ec',
      `sysctl -q net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0
      iptables -t nat -A POSTROUTING -s ${client.address} -j MASQUERADE`,
    ]);
    await a.host.sysctl('net.bridge.bridge-nf-call-iptables', hasNetfilter);
    await iptables(a.host, 'nft', '-I FORWARD -j ACCEPT');
    return async () => {
      await iptables(a.host, 'nft', '-D FORWARD -j ACCEPT');
      await a.host.run(['nft', 'delete table bridge tsflannel-networks']);
      await a.host.sysctl('net.bridge.bridge-nf-call-iptables', 1);
    };
  });

  // Many kernels lack nft_meta_bridge. The kind of a port, which has the same type, stands in for the name of its bridge.
  beforeEach(async () => {
    const tools = toolsOf(a.host, 'nft');
    const byKind = (table: string): string =>
      table.replaceAll('meta ibrname', 'meta iifkind').replace(/"tsfl-(\*|0+1)"/g, '"veth"');
    const portable: Exec = (argv, input) => tools(argv, input?.includes('ibrname') ? byKind(input) : input);
    const { firewall } = firewallOn(a.host, 'nft', null, null, portable);
    await firewall.apply(configOf(a));
    expect(firewall.problems).toEqual([]);
  });

  test('passes on the replies of TCP, UDP and ping', async () => {
    expect(await seenAs(client, external.address)).toBe(gateway.address);
    const [server, socket] = await Promise.all([bind(external, '0.0.0.0', 0), bind(client, '0.0.0.0', 0)]);
    onTestFinished(() => {
      for (const each of [server, socket]) each.close();
    });
    server.on('message', (message, from) => server.send(message, from.port, from.address));
    socket.send('hello', server.address().port, external.address);
    await once(socket, 'message');
    await client.run(['ping', '-c', '1', external.address]);
  });

  test('cannot pass on an address of the cluster or a new connection', async () => {
    for (const source of ['10.6.2.9', a.small.address, '10.5.2.9', b.host.address, '192.0.2.1']) {
      await gateway.ip(`address add ${source}/32 dev lo`);
      const datagram = { from: gateway, to: client, destination: client.address, source };
      expect(await arrives(datagram, false), source).toBe(false);
      expect(await isBlocked(gateway, client.address, PORT, source), source).toBe(true);
      await gateway.ip(`address delete ${source}/32 dev lo`);
    }
  });
});

test('a container of an internal network cannot make its host quote a packet to an outside address', async () => {
  await a.firewall.apply(
    configOf(a, { local: localOf(a).map((network) => ({ ...network, internal: true })) }),
  );
  await a.host.sysctl('net.ipv4.icmp_ratelimit', 0);
  const header = { from: toIp(external.address), to: toIp('10.7.1.19') };
  const expiring = udpPacket({ ...header, ttl: 1 }, [1, 1], Buffer.from('secret'));
  // The pointer of its option "record route" is invalid.
  const malformed = udpPacket({ ...header, hasOptions: true }, [1, 1], Buffer.from('secret'));
  malformed
    .fill(0, 10, 12)
    .fill(0, 22, 23)
    .writeUInt16BE(internetChecksum(malformed.subarray(0, 32)), 10);
  const mac = await a.host.run(['cat', `/sys/class/net/${NETWORKS.small.bridge}/address`]);
  const sender = new PacketTap(a.small, 'eth0');
  const receiver = new PacketTap(external, 'eth0');
  onTestFinished(() => {
    for (const tap of [sender, receiver]) tap.close();
  });
  const quoted = async (): Promise<number> => {
    for (const packet of [expiring, malformed])
      sender.send(packet, Buffer.from(mac.replaceAll(/\W/g, ''), 'hex'));
    // The errors would have left before this.
    await seenAs(a.host, external.address);
    return receiver.take().filter((packet) => packet.includes('secret')).length;
  };
  expect(await quoted()).toBe(0);
  await a.host.run(['nft', 'delete table ip tsflannel-networks']);
  expect(await quoted()).toBe(2);
});

test("another program's mark that contains our bit opens nothing, and stays as it is", async () => {
  const vpn = '0x6d6f6c65';
  const rules = [
    `-A FORWARD -d ${external.address} -j DROP`,
    `-t mangle -A PREROUTING -i tsfl-+ -j MARK --set-mark ${vpn}`,
    `-t mangle -A POSTROUTING -s ${a.large.address} -m mark ! --mark ${vpn} -j DROP`,
  ];
  await iptables(a.host, 'nft', ...rules);
  expect(await seenAs(a.large, b.large.address)).toBe(a.large.address);
  // That rule stands for those of Docker and the administrator, which come after ours.
  expect(await arrives({ from: a.large, to: external, destination: external.address }, false)).toBe(false);
  await iptables(a.host, 'nft', ...rules.map((rule) => rule.replace('-A', '-D')));
});

test('in an encrypted network, packets do not leave by a route outside the tunnel', async () => {
  await a.firewall.apply(configOf(a, {}, { tunnel: { device: 'flannel-wg' }, clearTextPeers: [] }));
  expect(await arrives({ from: a.large, to: b.large, destination: b.large.address }, false)).toBe(false);
});

test("the segment size is clamped to the MTU of a peer's path", async () => {
  await a.firewall.apply(configOf(a, { clamps: [{ slot: 2, mtu: 1300 }] }));
  const script = `const s = net.connect(${PORT}, '${b.small.address}', () => console.log(child_process.execSync('ss -tin').toString())).resume()`;
  expect(await a.small.run([process.execPath, '-e', script])).toMatch(/ mss:1248 /);
});

test("packets to a peer's slices count as traffic to that peer", async () => {
  const counters = inNamespace(a.host.netns, () => NftablesCounters.open());
  onTestFinished(() => counters.close());
  const { firewall } = firewallOn(a.host, 'nft', null, counters);
  const subnet = toCidr('10.5.2.0/24');
  await firewall.apply({ ...configOf(a), counted: [subnet] });
  for (const network of ['large', 'small'] as const)
    await arrives({ from: a[network], to: b[network], destination: b[network].address }, true);
  expect(firewall.carried()?.get(subnet)).toBe(2n);
});

test("a peer's ICMP errors reach the sender", async () => {
  await b.host.ip('route add 10.6.2.2/32 dev tsfl-0000000001 mtu lock 1200');
  const { stdout } = await a.large.tryRun(['ping', '-c', '1', '-M', 'do', '-s', '1300', b.large.address]);
  expect(stdout).toContain('mtu = 1200');
  await b.host.ip('route delete 10.6.2.2/32');
});

test('a bridge whose network is gone stays closed, and a host without such bridges has no isolation table', async () => {
  await iptables(a.host, 'nft', '-I FORWARD -j ACCEPT');
  const [, small] = localOf(a);
  for (const config of [configOf(a, { local: small ? [small] : [] }), labConfig('10.5.1.0/24', MEMBERS)]) {
    await a.firewall.apply(config);
    expect(await isBlocked(a.host, a.large.address)).toBe(false);
    for (const from of [b.large, a.small, external])
      expect(await arrives({ from, to: a.large, destination: a.large.address }, false)).toBe(false);
  }
  await a.host.configure(Object.values(NETWORKS).map(({ bridge }) => `link delete ${bridge}`));
  await a.firewall.apply(labConfig('10.5.1.0/24', MEMBERS));
  expect(await allRules(a.host, 'iptables-save')).not.toMatch(/tsfl-|tsflannel-networks/);
});

test('a member without such bridges keeps its containers out of the tunnel after down, until it leaves', async () => {
  await a.firewall.apply(configOf(a));
  await a.firewall.remove(true);
  await a.host.sysctl('net.ipv4.ip_forward', 1);
  await iptables(a.host, 'nft', '-I FORWARD -j ACCEPT');
  const datagram = {
    from: onDefault,
    to: b.host,
    destination: b.host.address,
    port: 8472,
    payload: vxlanHeader(1),
  };
  await iptables(a.host, 'nft', '-t nat -I POSTROUTING -p udp -j MASQUERADE');
  expect(await arrives(datagram, false)).toBe(false);
  await a.firewall.remove();
  await a.host.sysctl('net.ipv4.ip_forward', 1);
  expect(await a.host.run(['nft', 'list', 'tables'])).not.toContain('tsflannel-networks');
  expect(await arrives(datagram, true)).toBe(true);
});
