import { describe, expect, test } from 'vitest';
import { rangeText } from '../../../../src/config/ports.ts';
import { transitAddress, transitVxlan } from '../../../../src/dataplane/transit/addressing.ts';
import { firewallTransit, transitLayout, withTransit } from '../../../../src/dataplane/transit/layout.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { type DesiredState, NOTHING_DESIRED } from '../../../../src/linux/desired-state.ts';
import { MAIN_TABLE, ROUTE_METRIC } from '../../../../src/linux/ownership.ts';
import { mac, route, vxlanDevice } from '../../../support/samples/kernel.ts';
import { lease, networkConfig } from '../../../support/samples/leases.ts';
import {
  forwarded,
  type Leases,
  leasesWith,
  WITHOUT_PORTS,
  withPeerChanged,
} from '../../../support/samples/transit.ts';

const DEVICE = 'flannel-ports';

test('a transit address has the slots of its owner and of the peer in 12 bits each', () => {
  expect([transitAddress(2, 1), transitAddress(1, 2), transitAddress(4_095, 4_094)]).toEqual([
    '247.0.32.1',
    '247.0.16.2',
    '247.255.255.254',
  ]);
});

test.each([
  [{ Type: 'wireguard' }, 8472, 6473],
  [{ Type: 'host-gw' }, 8472, 6473],
  [{ Type: 'vxlan', Port: 4789 }, 4789, 6473],
  [{ Type: 'vxlan', VNI: 6473 }, 8472, 6474],
  [{ Type: 'vxlan', GBP: true }, 8473, 6473],
  [{ Type: 'vxlan', GBP: true, Port: 4789 }, 8472, 6473],
])('with the backend %j the tunnel has the port %i and the VNI %i', (backend, port, vni) => {
  expect(transitVxlan(networkConfig(backend))).toEqual({ port, vni });
});

describe('the peers of the tunnel', () => {
  const TO_TWO = forwarded('80', [1], [2, 3]);
  const slotsOf = (leases: Leases): readonly number[] | null =>
    transitLayout(leases)?.peers.map(({ slot }) => slot) ?? null;

  test("are this host's targets, and its entries with the published ports that they may reach", () => {
    const list = [
      ...forwarded('80', [1], [2]),
      ...forwarded('2222:22 53/udp', [3], [1]),
      ...forwarded('443', [2, 3], [4]),
    ];
    const peers = transitLayout(leasesWith(list))?.peers ?? [];
    expect(peers.map((peer) => ({ ...peer, arriving: peer.arriving.map(rangeText) }))).toMatchObject([
      { subnet: '10.5.2.0/24', near: '247.0.16.2', far: '247.0.32.1', isTarget: true, arriving: [] },
      { near: '247.0.16.3', far: '247.0.48.1', isTarget: false, arriving: ['22/tcp', '53/udp'] },
    ]);
  });

  test.each<[string, Leases, readonly number[]]>([
    ['has no slot', leasesWith(TO_TWO, [1, null, 3]), [3]],
    ['has a slot beyond 12 bits', leasesWith(TO_TWO, [1, 4_096, 4_095]), [4_095]],
    ['has no IPv4 subnet', withPeerChanged(leasesWith(TO_TWO), 2, () => ({ subnet: null })), [3]],
    ['is leaving this subnet', withPeerChanged(leasesWith(TO_TWO), 2, () => ({ state: 'draining' })), [3]],
  ])('leave out a host that %s', (_, leases, slots) => {
    expect(slotsOf(leases)).toEqual(slots);
  });

  test.each<[string, Leases]>([
    ['no port is forwarded', WITHOUT_PORTS],
    ['this host has no role', leasesWith(forwarded('80', [2], [3]))],
    ['this host forwards only to itself', leasesWith(forwarded('80', [1], [1]))],
    ['this host has no lease', { ...leasesWith(TO_TWO), own: null }],
    ['this host has no slot', leasesWith(TO_TWO, [null, 2, 3])],
    ["this host's slot is beyond 12 bits", leasesWith(TO_TWO, [4_096, 2, 3])],
  ])('are none, and there is no tunnel, if %s', (_, leases) => {
    expect(slotsOf(leases)).toBeNull();
  });

  test('are known to the firewall by their base addresses', () => {
    expect(firewallTransit(transitLayout(leasesWith(TO_TWO)) ?? expect.unreachable())).toEqual({
      device: DEVICE,
      range: '247.0.0.0/8',
      port: 8472,
      local: '10.5.1.0',
      peers: ['10.5.2.0', '10.5.3.0'],
    });
  });
});

describe("the kernel's desired state", () => {
  const ON_ENTRY = leasesWith(forwarded('80', [1], [2]));
  const ON_TARGET = leasesWith(forwarded('80', [2], [1]));
  const desired = (leases: Leases, rest: DesiredState = NOTHING_DESIRED): DesiredState =>
    withTransit(rest, transitLayout(leases));
  const TUNNELLED = { type: 'unicast', iface: DEVICE, mtu: 9_000, isMtuLocked: true, metric: ROUTE_METRIC };
  const TO_PEER = {
    ...TUNNELLED,
    table: MAIN_TABLE,
    dst: '247.0.32.1/32',
    via: null,
    src: '247.0.16.2',
    onlink: false,
  };

  test("has a device on an entry that reaches the target's device at its base address, and a rule only beside foreign ones", () => {
    const own = lease({ number: 2, address: '192.0.2.12' }, ON_ENTRY.config.Backend);
    const peers = [lease({ number: 1, address: '192.0.2.11' }, ON_ENTRY.config.Backend)];
    const targetMac = transitLayout({ ...ON_ENTRY, own, peers })?.device.mac;
    const device = {
      name: DEVICE,
      vni: 6473,
      port: 8472,
      local: '10.5.1.0',
      mtu: 9_000,
      learning: false,
      gbp: false,
    };
    expect(desired(ON_ENTRY)).toEqual({
      ...NOTHING_DESIRED,
      devices: [{ ...device, mac: '02:01:00:00:00:01' }],
      addresses: [{ iface: DEVICE, address: '247.0.16.2/32' }],
      neighbours: [{ iface: DEVICE, ip: '247.0.32.1', mac: targetMac }],
      fdb: [{ iface: DEVICE, mac: targetMac, dst: '10.5.2.0' }],
      routes: [TO_PEER],
      rules: [
        {
          family: 4,
          priority: 66,
          to: '247.0.0.0/8',
          mark: 0,
          mask: 0,
          table: MAIN_TABLE,
          onlyBesideForeign: true,
        },
      ],
    });
  });

  test('sends the marked replies of a target back through their entry', () => {
    const table = 0x0200_0002;
    const { routes, rules } = desired(ON_TARGET);
    expect(routes).toEqual([
      TO_PEER,
      { ...TUNNELLED, table, dst: '0.0.0.0/0', via: '247.0.32.1', src: null, onlink: true },
    ]);
    expect(rules).toEqual([
      { family: 4, to: null, priority: 62, iif: DEVICE, mark: 0, mask: 0, table: MAIN_TABLE },
      { family: 4, to: null, priority: 63, mark: table, mask: 0xffff_ffff, table },
    ]);
  });

  test('keeps what the container network needs', () => {
    const ip = toIp('10.5.2.0');
    const rest: DesiredState = {
      ...desired(leasesWith(forwarded('80', [3], [1]))),
      devices: [vxlanDevice()],
      neighbours: [{ iface: 'flannel.1', ip, mac: mac(2) }],
      routes: [route('10.5.2.0/24')],
    };
    const whole = desired(ON_TARGET, rest);
    for (const part of ['devices', 'addresses', 'neighbours', 'fdb', 'routes', 'rules'] as const)
      expect(whole[part], part).toEqual([...rest[part], ...desired(ON_TARGET)[part]]);
    expect(desired(WITHOUT_PORTS, rest)).toBe(rest);
  });
});
