/**
 * Virtual machines on two bridges of a host with br_netfilter: vmbr0 is also the host's uplink, and vmbr1 has no address. The
 * guests use the cluster's addresses and VXLAN port among themselves.
 */
import { describe, expect, test } from 'vitest';
import type { FirewallConfig, FirewallFamily } from '../../../src/dataplane/firewall/rules/config.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import type { Container, Host } from '../lab.ts';
import type { Namespace } from '../namespace.ts';
import { useLab } from '../use-lab.ts';
import {
  firewallOn,
  labConfig,
  MEMBERS,
  macOf,
  plainContainer,
  twoHosts,
  vxlanHeader,
} from './lab-firewall.ts';
import { arrives, listen, PORT, seenAs } from './sockets.ts';

const BRIDGES = ['vmbr0', 'vmbr1'];
const SHOP = {
  bridge: 'tsfl-0000000001',
  range: toCidr('10.6.0.0/16'),
  slice: toCidr('10.6.1.0/24'),
  internal: false,
};
/** This host's slice and subnet, those of its peer, and an unrelated network. Guest N has the address N + 100 in each. */
const PREFIXES = ['10.6.1', '10.6.2', '10.5.1', '10.5.2', '192.168.50'];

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

const apply = (more: Partial<FirewallFamily> = {}): Promise<boolean> =>
  firewallOn(a).firewall.apply({
    ...config,
    families: config.families.map((family) => ({ ...family, ...more })),
  });

describe.each(BRIDGES)('on %s', (bridge) => {
  const pair = (): readonly [Namespace, Namespace] => guests.get(bridge) ?? expect.unreachable();

  test.each([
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

test("the peer's packets still arrive on the bridge that is the uplink", async () => {
  await apply();
  expect(await arrives({ from: b, to: shop, destination: shop.address, source: '10.6.2.1' }, true)).toBe(
    true,
  );
  expect(await seenAs(b, onDefault.address)).toBe('10.5.2.0');
});
