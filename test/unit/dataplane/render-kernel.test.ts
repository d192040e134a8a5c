import { describe, expect, test } from 'vitest';
import type { PathKind } from '../../../src/api/path-kinds.ts';
import type { Lease } from '../../../src/cluster/state/leases/lease.ts';
import { vtepMac } from '../../../src/cluster/state/leases/vtep-mac.ts';
import { type NetworkConfig, parseNetworkConfig } from '../../../src/config/network-config.ts';
import type { HostInterface } from '../../../src/dataplane/interface/interface-selection.ts';
import { containerMtu } from '../../../src/dataplane/mtu.ts';
import type { SelectedPath } from '../../../src/dataplane/paths/path-setup.ts';
import { renderKernel } from '../../../src/dataplane/render.ts';
import { hasVxlan } from '../../../src/dataplane/tunnels/vxlan.ts';
import { type Cidr, toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { type DesiredState, NOTHING_DESIRED } from '../../../src/linux/desired-state.ts';
import { type LeaseHost, lease, networkConfig, nodeIdOf, snapshot } from '../../support/samples/leases.ts';

const own: LeaseHost = { number: 1, address: '10.99.1.11' };
const host: HostInterface = {
  iface: 'eth0',
  index: 2,
  address: toIp('10.99.1.11'),
  address6: null,
  mtu: 1500,
};

/** The first two hosts are on one LAN. */
function path(kind: PathKind, mtus: Partial<SelectedPath['mtus']> = {}): SelectedPath {
  return { kind, mtus: { ...(kind === 'direct' && { direct: 1500 }), vxlan: 1450, ...mtus } };
}

/** The desired routes in the main table, which carry the containers' packets. */
function main({ routes }: DesiredState): DesiredState['routes'] {
  return routes.filter(({ table }) => table === 254);
}

const subnetOf = (number: number): Cidr => toCidr(`10.5.${number}.0/24`);

/** Two peers: 2 is direct, 3 is behind vxlan. */
function state(
  backend: object,
  mtus: Partial<SelectedPath['mtus']> = {},
  facts: HostInterface = host,
): DesiredState {
  const hosts = [own, { number: 2, address: '10.99.1.12' }, { number: 3, address: '10.98.0.13' }];
  const paths = new Map([
    [subnetOf(2), path('direct', mtus)],
    [subnetOf(3), path('vxlan', mtus)],
  ]);
  return renderKernel({ snapshot: snapshot(networkConfig(backend), own, hosts), host: facts, paths });
}

describe('the desired kernel state for host-gw', () => {
  test('has routes to direct peers, a tunnel to the others, and nothing outside the network', () => {
    const found = state({ Type: 'host-gw' });
    expect(found.devices).toEqual([
      {
        ...{ name: 'flannel.1', vni: 1, port: 8472, local: '10.99.1.11', mac: vtepMac(nodeIdOf(1)) },
        ...{ mtu: 1450, learning: false, gbp: false },
      },
    ]);
    expect(found.addresses).toEqual([{ iface: 'flannel.1', address: '10.5.1.0/32' }]);
    const direct = { table: 254, type: 'unicast', src: null, mtu: null, metric: 6473 };
    expect(main(found)).toEqual([
      { ...direct, dst: '10.5.2.0/24', via: '10.99.1.12', iface: 'eth0', onlink: false },
      {
        ...direct,
        ...{ dst: '10.5.3.0/24', via: '10.5.3.0', iface: 'flannel.1', onlink: true, src: '10.5.1.0' },
      },
      {
        ...{ table: 254, dst: '10.5.0.0/16', type: 'unreachable', via: null, iface: null, onlink: false },
        ...{ src: null, mtu: null, metric: 4_294_967_295 },
      },
    ]);
  });

  test('also keeps the tunnel ready for a direct peer', () => {
    const { neighbours, fdb } = state({ Type: 'host-gw' });
    expect(neighbours).toEqual([
      { iface: 'flannel.1', ip: '10.5.2.0', mac: vtepMac(nodeIdOf(2)) },
      { iface: 'flannel.1', ip: '10.5.3.0', mac: vtepMac(nodeIdOf(3)) },
    ]);
    expect(fdb).toEqual([
      { iface: 'flannel.1', mac: vtepMac(nodeIdOf(2)), dst: '10.99.1.12' },
      { iface: 'flannel.1', mac: vtepMac(nodeIdOf(3)), dst: '10.98.0.13' },
    ]);
  });

  test('routes probes to a peer’s base address over each available path, and nowhere else', () => {
    const { routes, rules } = state({ Type: 'host-gw' });
    const probes = routes.filter(({ table }) => table !== 254);
    expect(probes.map(({ tos, dst, type, via, iface }) => [tos, dst, type, via, iface])).toEqual([
      [0x1c, '10.5.2.0/32', 'unreachable', null, null],
      [0x0c, '10.5.2.0/32', 'unreachable', null, null],
      [0x1c, '10.5.2.0/32', 'unicast', '10.99.1.12', 'eth0'],
      [0x0c, '10.5.2.0/32', 'unicast', '10.5.2.0', 'flannel.1'],
      [0x1c, '10.5.3.0/32', 'unreachable', null, null],
      [0x0c, '10.5.3.0/32', 'unreachable', null, null],
      [0x0c, '10.5.3.0/32', 'unicast', '10.5.3.0', 'flannel.1'],
    ]);
    for (const probe of probes) expect(probe).toMatchObject({ table: 255, mtu: null });
    expect(rules).toEqual([
      { family: 4, to: '10.5.0.0/16', mark: 0, mask: 0, priority: 66, table: 254, onlyBesideForeign: true },
    ]);
  });

  test("has no device without a fallback, and puts the host's address on lo", () => {
    const found = state({ Type: 'host-gw', Fallback: 'none' });
    const { devices, addresses, neighbours } = found;
    expect([devices, addresses, neighbours]).toEqual([[], [{ iface: 'lo', address: '10.5.1.0/32' }], []]);
    expect(main(found).map(({ dst }) => dst)).toEqual(['10.5.2.0/24', '10.5.0.0/16']);
  });

  test('sets the path MTU on routes where it is below the device MTU', () => {
    const [direct, tunnel] = main(state({ Type: 'host-gw' }, { direct: 1400, vxlan: 1350 }));
    expect([direct?.mtu, tunnel?.mtu]).toEqual([1400, 1350]);
  });

  test('applies the configured outer MTU only to the tunnel', () => {
    const { devices, routes } = state({ Type: 'host-gw', MTU: 1400 }, { vxlan: 1350 });
    const found = routes.filter(({ type }) => type === 'unicast').map(({ mtu }) => mtu);
    expect([devices[0]?.mtu, ...new Set(found)]).toEqual([1350, null]);
  });
});

describe('the desired kernel state for VXLAN', () => {
  test('takes VNI, port, MTU, learning and GBP from the configuration', () => {
    const backend = { Type: 'vxlan', VNI: 7, Port: 4789, MTU: 1400, Learning: true, GBP: true };
    expect(state(backend).devices[0]).toMatchObject({
      ...{ name: 'flannel.7', vni: 7, port: 4789, mtu: 1350, learning: true, gbp: true },
    });
  });

  test("uses the interface's address as the source, not the advertised one", () => {
    expect(state({ Type: 'vxlan' }, {}, { ...host, address: toIp('192.0.2.5') }).devices[0]?.local).toBe(
      '192.0.2.5',
    );
  });

  test('has no path to a peer that publishes no tunnel device', () => {
    const config = networkConfig({ Type: 'vxlan' });
    const plain = lease({ number: 3, address: '10.98.0.13' }, { Type: 'alloc' });
    const leases = { ...snapshot(config, own, []), peers: [plain] };
    const found = renderKernel({ snapshot: leases, host, paths: new Map([[subnetOf(3), path('vxlan')]]) });
    expect([found.neighbours, found.fdb, main(found).map(({ type }) => type)]).toEqual([
      [],
      [],
      ['unreachable'],
    ]);
  });

  test('has one FDB entry for a host that holds two leases while it moves', () => {
    const config = networkConfig({ Type: 'vxlan' });
    const peer = lease({ number: 3, address: '10.98.0.13' }, config.Backend);
    const old = { ...lease({ number: 9, address: '10.98.0.13' }, config.Backend), nodeId: peer.nodeId };
    const draining = { ...old, attributes: peer.attributes, state: 'draining' as const };
    const leases = { ...snapshot(config, own, []), peers: [peer, draining] };
    const found = renderKernel({
      snapshot: leases,
      host,
      paths: new Map([3, 9].map((number) => [subnetOf(number), path('vxlan')])),
    });
    expect(found.fdb).toHaveLength(1);
    expect(found.neighbours.map(({ ip }) => ip)).toEqual(['10.5.3.0', '10.5.9.0']);
  });
});

test('the desired kernel state is empty without a lease, and with the alloc backend', () => {
  const config = networkConfig({ Type: 'host-gw' });
  expect(
    renderKernel({ snapshot: { ...snapshot(config, own, []), own: null }, host, paths: new Map() }),
  ).toEqual(NOTHING_DESIRED);
  expect(state({ Type: 'alloc' })).toEqual(NOTHING_DESIRED);
});

test('a peer with no selected or no possible path gets no route', () => {
  const config = networkConfig({ Type: 'host-gw' });
  const leases = snapshot(config, own, [own, { number: 2, address: '10.99.1.12' }]);
  const none: SelectedPath = { kind: null, mtus: {} };
  for (const paths of [new Map(), new Map([[subnetOf(2), none]])])
    expect(main(renderKernel({ snapshot: leases, host, paths })).map(({ type }) => type)).toEqual([
      'unreachable',
    ]);
});

test('containers get the link MTU with host-gw, and the tunnel MTU with VXLAN', () => {
  const mtu = (backend: object, link: number): number =>
    containerMtu({ config: networkConfig(backend) }, link);
  expect(mtu({ Type: 'host-gw' }, 1500)).toBe(1500);
  expect(mtu({ Type: 'host-gw', MTU: 1400 }, 9000)).toBe(9000);
  expect(mtu({ Type: 'vxlan' }, 1500)).toBe(1450);
  expect(mtu({ Type: 'vxlan', MTU: 1400 }, 1500)).toBe(1350);
  expect(mtu({ Type: 'alloc' }, 1500)).toBe(1500);
});

test("a device's MAC is derived from the node id, and is unicast and locally administered", () => {
  expect(vtepMac(nodeIdOf(0xff))).toBe('02:00:00:ff:00:00');
  expect(vtepMac(nodeIdOf(0xff))).toBe(vtepMac(nodeIdOf(0xff)));
});

test('only backends that use a tunnel have a device', () => {
  const has = (backend: object): boolean => hasVxlan(networkConfig(backend).Backend);
  expect(
    [{ Type: 'vxlan' }, { Type: 'host-gw' }, { Type: 'host-gw', Fallback: 'none' }, { Type: 'alloc' }].map(
      has,
    ),
  ).toEqual([true, true, false, false]);
});

describe('the desired kernel state for dual stack', () => {
  const attributesOf = (number: number): Partial<Lease['attributes']> => ({
    publicIpv6: toIp(`2001:db8::${number}`),
    backendV6Data: { VNI: 1, VtepMAC: vtepMac(nodeIdOf(number), 6) },
  });
  const leaseOf = (number: number, address: string): Lease => {
    const ipv4 = lease({ number, address }, dual.Backend);
    const ipv6Subnet = toCidr(`fd05:0:0:${number}::/64`);
    return { ...ipv4, ipv6Subnet, attributes: { ...ipv4.attributes, ...attributesOf(number) } };
  };
  const dual = configOf('{"EnableIPv6":true,"Network":"10.5.0.0/16","IPv6Network":"fd05::/48"}');
  const both: HostInterface = { ...host, address6: toIp('2001:db8::1') };
  const peers = [leaseOf(2, '10.99.1.12'), leaseOf(3, '10.98.0.13')];
  const stateOf = (own: Lease | null, facts: HostInterface, config = dual): DesiredState => {
    const paths = new Map([
      [toCidr('fd05:0:0:2::/64'), path('direct', { vxlan: 1430 })],
      [toCidr('fd05:0:0:3::/64'), path('vxlan', { vxlan: 1430 })],
    ]);
    return renderKernel({ snapshot: { index: 1, config, own, peers, memberIps: [] }, host: facts, paths });
  };

  test('has a device, an address and an unreachable route for each family', () => {
    const found = stateOf(leaseOf(1, '10.99.1.11'), both);
    expect(found.devices.map(({ name, local, mtu }) => [name, local, mtu])).toEqual([
      ['flannel.1', '10.99.1.11', 1450],
      ['flannel-v6.1', '2001:db8::1', 1430],
    ]);
    expect(new Set(found.devices.map(({ mac }) => mac)).size).toBe(2);
    expect(found.addresses).toEqual([
      { iface: 'flannel.1', address: '10.5.1.0/32' },
      { iface: 'flannel-v6.1', address: 'fd05:0:0:1::/128' },
    ]);
    const lastResorts = main(found).filter(({ type }) => type === 'unreachable');
    expect(lastResorts.map(({ dst }) => dst)).toEqual(['10.5.0.0/16', 'fd05::/48']);
    expect(found.rules.map(({ family, table }) => [family, table])).toEqual([
      [4, 254],
      [6, 6473],
      [6, 6474],
      [6, 254],
    ]);
  });

  test('routes to an IPv6 peer via its host address directly, or via its device address in the tunnel', () => {
    const found = stateOf(leaseOf(1, '10.99.1.11'), both);
    const unicast = main(found).filter(({ type, dst }) => type === 'unicast' && dst.includes(':'));
    expect(unicast.map(({ dst, via, iface, src }) => [dst, via, iface, src])).toEqual([
      ['fd05:0:0:2::/64', '2001:db8::2', 'eth0', null],
      ['fd05:0:0:3::/64', expect.stringMatching(/^fe80::/), 'flannel-v6.1', 'fd05:0:0:1::'],
    ]);
    expect(found.fdb).toEqual(
      [2, 3].map((number) => ({
        iface: 'flannel-v6.1',
        mac: vtepMac(nodeIdOf(number), 6),
        dst: `2001:db8::${number}`,
      })),
    );
  });

  test('has no IPv4 objects if the lease has no IPv4 subnet', () => {
    const { subnet: _, ...rest } = leaseOf(1, '10.99.1.11');
    const found = stateOf({ ...rest, subnet: null }, both);
    expect(found.devices.map(({ name }) => name)).toEqual(['flannel-v6.1']);
    expect(found.routes.filter(({ dst }) => dst.includes('.'))).toEqual([]);
  });

  test('gives containers an MTU that fits both tunnels', () => {
    const vxlan = (text: string): number =>
      containerMtu({ config: configOf(`{${text},"Backend":{"Type":"vxlan"}}`) }, 1500);
    expect(vxlan('"Network":"10.5.0.0/16"')).toBe(1450);
    expect(vxlan('"EnableIPv6":true,"Network":"10.5.0.0/16","IPv6Network":"fd05::/48"')).toBe(1430);
    expect(containerMtu({ config: dual }, 1500)).toBe(1500);
  });
});

function configOf(text: string): NetworkConfig {
  const parsed = parseNetworkConfig(text);
  if (!parsed.ok) throw new Error(parsed.refusal.text);
  return parsed.config;
}

test("peers probe a host's draining subnet like its current one", () => {
  const config = networkConfig({ Type: 'vxlan' });
  const leases = snapshot(config, own, [own]);
  const draining = [lease({ number: 9, address: own.address }, config.Backend)];
  const { addresses } = renderKernel({ snapshot: { ...leases, draining }, host, paths: new Map() });
  expect(addresses).toEqual([
    { iface: 'flannel.1', address: '10.5.1.0/32' },
    { iface: 'flannel.1', address: '10.5.9.0/32' },
  ]);
});

test.each([
  ['without encryption is its public one', {}, '10.99.1.11', '203.0.113.7'],
  [
    'with encryption is the private one that peers prove',
    { Encryption: 'sites' },
    '10.99.1.11',
    '10.99.1.11',
  ],
  [
    'with encryption is its public one if peers prove no other',
    { Encryption: 'sites' },
    '203.0.113.8',
    '203.0.113.7',
  ],
])('the best source of a host with two addresses %s', (_, settings, address, source) => {
  const parsed = parseNetworkConfig(JSON.stringify({ Network: '10.5.0.0/16', ...settings }));
  if (!parsed.ok) throw new Error(parsed.refusal.text);
  const leases = snapshot(parsed.config, { number: 1, address: '203.0.113.7' }, []);
  expect(
    renderKernel({ snapshot: leases, host: { ...host, address: toIp(address) }, paths: new Map() })
      .sources?.[0],
  ).toBe(source);
});
