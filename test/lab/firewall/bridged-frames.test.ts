/**
 * Virtual machines on two bridges of a host with br_netfilter: vmbr0 is also the host's uplink, and vmbr1 has no address. The
 * guests use the cluster's addresses and VXLAN port among themselves.
 */
import { describe, expect, onTestFinished, test } from 'vitest';
import type { FirewallConfig, FirewallFamily } from '../../../src/dataplane/firewall/rules/config.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import {
  firewallOn,
  labConfig,
  MEMBERS,
  macOf,
  plainContainer,
  runTool,
  twoHosts,
  vxlanHeader,
} from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { arrives, listen, PORT, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const BRIDGES = ['vmbr0', 'vmbr1'];
const SHOP = {
  bridge: 'tsfl-0000000001',
  range: toCidr('10.6.0.0/16'),
  slice: toCidr('10.6.1.0/24'),
  internal: true,
};
/** This host's slice and subnet, those of its peer, and an unrelated network. Guest N has the address N + 100 in each. */
const PREFIXES = ['10.6.1', '10.6.2', '10.5.1', '10.5.2', '192.168.50'];
const GATEWAYS = ['10.6.1.1', '10.5.1.1'];

let a: Host;
let b: Host;
let shop: Container;
let onDefault: Container;
let config: FirewallConfig;
const guests = new Map<string, readonly [Namespace, Namespace]>();

useLab(async (lab) => {
  ({ a, b } = await twoHosts(lab));
  await a.sysctl('net.bridge.bridge-nf-call-iptables', 1);
  await a.configure([
    ...BRIDGES.flatMap((bridge) => [`link add ${bridge} type bridge`, `link set ${bridge} up`]),
    'link set vmbr0 address 02:00:00:00:00:11',
    'address flush dev eth0',
    'link set eth0 master vmbr0',
    `address add ${a.address}/24 dev vmbr0`,
    ...['10.5.2.0/24', '10.6.2.0/24'].map((dst) => `route add ${dst} via ${b.address}`),
  ]);
  await b.configure(['address add 10.6.2.1/32 dev lo', `route add 10.6.1.0/24 via ${a.address}`]);
  // Only guests answer ARP for the addresses that they share with the host.
  await a.sysctl('net.ipv4.conf.all.arp_ignore', 1);
  onDefault = await plainContainer(lab, a, 1);
  shop = await lab.container('shop', a, {
    bridge: SHOP.bridge,
    address: '10.6.1.2/16',
    gateway: '10.6.1.1/16',
  });
  for (const bridge of BRIDGES) {
    const guest = async (n: number): Promise<Namespace> => {
      const made = await lab.namespace(`${bridge}-${n}`);
      await a.configure([
        `link add ${made.name} up master ${bridge} type veth peer name eth0 netns ${made.netns}`,
      ]);
      await made.configure([
        'link set eth0 up',
        ...PREFIXES.map((prefix) => `address add ${prefix}.${100 + n}/24 dev eth0`),
      ]);
      // The addresses of the host's own bridges.
      if (n === 2) await made.configure(GATEWAYS.map((address) => `address add ${address}/32 dev eth0`));
      await listen(made);
      return made;
    };
    guests.set(bridge, [await guest(1), await guest(2)]);
  }
  const source = { subnet: toCidr('10.5.2.0/24'), iface: 'vmbr0', mac: await macOf(b) };
  const named = { local: [SHOP], holders: [{ ...source, slot: 2 }], clamps: [] };
  const base = labConfig('10.5.1.0/24', MEMBERS, { iface: 'vmbr0', peers: [source], ipMasq: true });
  config = { ...base, families: base.families.map((family) => ({ ...family, named })) };
});

/** The rules that Docker has for the network, and a published port. */
const DOCKER = `table ip docker
  delete table ip docker
  table ip docker {
    chain out { type nat hook postrouting priority srcnat; ip saddr 10.6.0.0/16 oifname != "${SHOP.bridge}" masquerade; }
    chain in { type nat hook prerouting priority dstnat; fib daddr type local udp dport 81 dnat to 10.6.1.2; }
  }`;

async function apply(more: Partial<FirewallFamily> | 'down' = {}): Promise<void> {
  const { firewall } = firewallOn(a);
  const families = config.families.map((family) => ({ ...family, ...(more !== 'down' && more) }));
  await firewall.apply({ ...config, families });
  await a.ip(`route replace 10.6.2.0/24 via ${b.address}`);
  if (more === 'down') {
    await firewall.remove();
    await a.ip('route delete 10.6.2.0/24');
    await a.sysctl('net.ipv4.ip_forward', 1);
  }
  await runTool(a, 'nft -f -', DOCKER);
}

describe.each(BRIDGES)('on %s', (bridge) => {
  const pair = (): readonly [Namespace, Namespace] => guests.get(bridge) ?? expect.unreachable();

  test.each<[string, Parameters<typeof apply>[0]]>([
    ['the host down', 'down'],
    ['VXLAN', {}],
    ['encryption', { tunnel: { device: 'flannel-wg' }, clearTextPeers: [] }],
  ])("with %s, guests reach each other at the cluster's addresses, without NAT", async (_, more) => {
    await apply(more);
    const [one, two] = pair();
    for (const [index, prefix] of PREFIXES.entries()) {
      const other = `${PREFIXES.at(index - 1)}.101`;
      expect(await seenAs(one, `${prefix}.102`)).toBe(`${prefix}.101`);
      expect(await seenAs(one, `${prefix}.102`, PORT, other)).toBe(other);
    }
    for (const gateway of GATEWAYS) {
      expect(await seenAs(one, gateway, PORT, '10.6.2.101')).toBe('10.6.2.101');
      expect(await seenAs(two, '10.6.2.101', PORT, gateway)).toBe(gateway);
    }
    expect(
      await arrives(
        { from: one, to: two, destination: '192.168.50.102', port: 8472, payload: vxlanHeader(1) },
        true,
      ),
    ).toBe(true);
  });

  test('a guest cannot send from those addresses to a container, the host or its peer', async () => {
    await apply();
    const [from] = pair();
    const mac = (await a.run(['cat', `/sys/class/net/${bridge}/address`])).trim();
    const targets = [
      { to: shop, destination: shop.address, source: '10.6.2.101' },
      { to: onDefault, destination: onDefault.address, source: '10.5.2.101' },
      { to: a, destination: '10.6.1.1', source: '10.6.2.101' },
      { to: a, destination: '10.5.1.1', source: '10.5.2.101' },
      // The peer would take these for packets of this host's containers.
      { to: b, destination: '10.6.2.1', source: '10.6.1.101' },
      { to: b, destination: '10.5.2.0', source: '10.5.1.101' },
    ];
    await from.configure(
      targets.map(({ destination }) => `neighbour replace ${destination} lladdr ${mac} dev eth0`),
    );
    onTestFinished(() => from.configure(['neighbour flush dev eth0 nud permanent']));
    const arrived = () => Promise.all(targets.map((target) => arrives({ from, ...target }, false)));
    expect(await arrived()).toEqual(targets.map(() => false));
    // Without the rules, each of them would arrive.
    await a.run(['nft', 'flush ruleset']);
    for (const target of targets) expect(await arrives({ from, ...target }, true)).toBe(true);
  });
});

test('a guest cannot have such a source routed back onto its bridge and masqueraded', async () => {
  await apply();
  const [from] = guests.get('vmbr0') ?? expect.unreachable();
  const destination = '10.99.1.77';
  await b.ip(`address add ${destination}/32 dev eth0`);
  await from.configure([
    `route add ${destination} dev eth0`,
    `neighbour replace ${destination} lladdr 02:00:00:00:00:11 dev eth0`,
  ]);
  for (const source of ['10.6.1.101', '10.5.1.101'])
    expect(await arrives({ from, to: b, destination, source }, false), source).toBe(false);
});

describe.each([
  ['the bridge', 'vmbr0', 1],
  ['the bridge without br_netfilter', 'vmbr0', 0],
  ['a macvlan device on the bridge', 'shim', 1],
])('by way of %s, a guest reaches neither a named network nor its gateway', (_, device, hasNetfilter) => {
  test.each(['running', 'down'] as const)('while the host is %s', async (state) => {
    const [from] = guests.get('vmbr0') ?? expect.unreachable();
    if (device === 'shim') await a.configure(['link add shim up link vmbr0 type macvlan mode bridge']);
    await a.sysctl('net.bridge.bridge-nf-call-iptables', hasNetfilter);
    onTestFinished(async () => {
      await a.tryRun(['ip', 'link', 'delete', 'shim']);
      await a.sysctl('net.bridge.bridge-nf-call-iptables', 1);
      await from.configure(['neighbour flush dev eth0 nud permanent']);
    });
    await apply(state === 'down' ? state : {});
    const targets = [
      { to: shop, destination: shop.address, source: '10.6.2.101' },
      { to: shop, destination: shop.address, source: '192.168.50.101' },
      { to: shop, destination: '10.6.1.1', port: 81, source: '10.6.2.101' },
      { to: a, destination: '10.6.1.1', source: '10.6.2.101' },
    ];
    const mac = (await a.run(['cat', `/sys/class/net/${device}/address`])).trim();
    await from.configure(
      targets.map(({ destination }) => `neighbour replace ${destination} lladdr ${mac} dev eth0`),
    );
    expect(await Promise.all(targets.map((target) => arrives({ from, ...target }, false)))).toEqual(
      targets.map(() => false),
    );
    await a.run(['nft', 'flush ruleset']);
    await runTool(a, 'nft -f -', DOCKER);
    for (const target of targets) expect(await arrives({ from, ...target }, true)).toBe(true);
  });
});

test("the peer's containers do not reach the gateway of an internal network, nor the host the peer's containers", async () => {
  await apply();
  const datagram = { from: b, destination: '10.6.1.1', source: '10.6.2.1' };
  expect(await arrives({ ...datagram, to: a }, false)).toBe(false);
  // A port of the host that leads to a guest on the uplink's bridge.
  const [guest] = guests.get('vmbr0') ?? expect.unreachable();
  await guest.ip('address add 10.99.1.78/24 dev eth0');
  await runTool(a, 'nft add rule ip docker in udp dport 82 dnat to 10.99.1.78');
  await seenAs(a, '10.99.1.78');
  expect(await arrives({ ...datagram, to: guest, port: 82 }, false)).toBe(false);
  expect(await arrives({ from: a, to: b, destination: '10.6.2.1', source: '10.6.1.1' }, false)).toBe(false);
});

test("the peer's packets still arrive on the bridge that is the uplink", async () => {
  await apply();
  expect(await arrives({ from: b, to: shop, destination: shop.address, source: '10.6.2.1' }, true)).toBe(
    true,
  );
  expect(await seenAs(b, onDefault.address)).toBe('10.5.2.0');
});
