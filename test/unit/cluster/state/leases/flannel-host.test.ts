/** The leases that a cluster keeps for flannel's hosts until they join. */
import { describe, expect, test } from 'vitest';
import {
  awaitedAddress,
  type FlannelHost,
  flannelHostsError,
  keptForAnother,
  networkWithoutHosts,
} from '../../../../../src/cluster/state/leases/flannel-host.ts';
import { view } from '../../../../../src/cluster/state/state.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { localMac } from '../../../../../src/lib/net/mac.ts';
import {
  acquireCommand,
  attributes,
  bootstrapCommand,
  cluster,
  configOf,
  joinCommand,
  node,
  profile,
  Replica,
} from '../../../../support/samples/cluster-state.ts';

/** Host n of flannel, on 10.5.n.0/24. */
function flannel(n: number, change: Partial<FlannelHost> = {}): FlannelHost {
  return {
    subnet: toCidr(`10.5.${n}.0/24`),
    ipv6Subnet: null,
    publicIp: profile(n).address,
    publicIpv6: null,
    backendData: { VNI: 1, VtepMAC: localMac(Uint8Array.of(0, 9, 0, 0, 0, n)) },
    backendV6Data: null,
    ...change,
  };
}

const takenOver = (...flannelHosts: readonly FlannelHost[]): Replica => cluster(1, { flannelHosts });

describe('a host imported from flannel keeps its subnet', () => {
  test('in any join order, without having to request it', () => {
    const replica = takenOver(flannel(1), flannel(2), flannel(3));
    for (const n of [3, 2]) replica.expect('joined', joinCommand(n));
    for (const n of [3, 1, 2])
      expect(replica.expect('acquired', acquireCommand(n)).lease.subnet).toBe(`10.5.${n}.0/24`);
    expect([...replica.state.leases.keys()].sort()).toEqual(['10.5.1.0/24', '10.5.2.0/24', '10.5.3.0/24']);
    expect([...replica.state.released]).toEqual([]);
  });

  test('even if its subnet.env names another one', () => {
    const replica = takenOver(flannel(1), flannel(2));
    const previous = [toCidr('10.5.77.0/24')];
    expect(replica.expect('acquired', acquireCommand(1, { previous })).lease.subnet).toBe('10.5.1.0/24');
  });

  test('which no other host can get by allocation, --subnet or reservation', () => {
    const replica = takenOver(flannel(1), flannel(2), flannel(4));
    replica.expect('joined', joinCommand(3));
    expect(replica.expect('acquired', acquireCommand(1)).lease.subnet).toBe('10.5.1.0/24');
    expect(replica.refused(acquireCommand(3, { wanted: toCidr('10.5.2.0/24') }))).toBe('lease-taken');
    const reserve = { kind: 'reserve', nodeId: node(3) } as const;
    expect(replica.refused({ ...reserve, subnet: toCidr('10.5.2.0/24') })).toBe('lease-taken');
    expect(replica.expect('acquired', acquireCommand(3)).lease.subnet).toBe('10.5.3.0/24');
  });

  test('until that subnet is explicitly released', () => {
    const replica = takenOver(flannel(1), flannel(2));
    const [, kept] = [...replica.state.leases.values()];
    if (kept === undefined || kept.subnet === null) throw new Error('nothing is kept');
    const { nodeId, subnet } = kept;
    replica.expect('released', { kind: 'release', nodeId, subnet });
    replica.expect('joined', joinCommand(2));
    expect(replica.expect('acquired', acquireCommand(2)).lease.subnet).not.toBe('10.5.2.0/24');
  });
});

test('an imported flannel host that has not joined yet is a peer with its flannel lease', () => {
  const replica = takenOver(flannel(1), flannel(2));
  replica.expect('acquired', acquireCommand(1));
  const { peers, memberIps } = view(replica.state, node(1));
  expect(peers).toMatchObject([
    {
      subnet: '10.5.2.0/24',
      attributes: {
        publicIp: profile(2).address,
        linkMtu: 65_535,
        backendData: { VtepMAC: '02:09:00:00:00:02' },
      },
    },
  ]);
  expect(memberIps).toContain(profile(2).address);
  expect(peers.map(awaitedAddress)).toEqual([profile(2).address]);
  expect(replica.state.history.tenures.map(({ subnet, until }) => [subnet, until === null])).toEqual([
    ['10.5.1.0/24', false],
    ['10.5.2.0/24', true],
    ['10.5.1.0/24', true],
  ]);
});

test("a member's lease is not marked as waiting for a flannel host", () => {
  const replica = takenOver(flannel(1));
  expect(awaitedAddress(replica.expect('acquired', acquireCommand(1)).lease)).toBeNull();
});

test('a host at the address of a removed one inherits its subnet', () => {
  const replica = cluster(3);
  const { subnet } = replica.expect('acquired', acquireCommand(2)).lease;
  replica.expect('member-removed', { kind: 'member-remove', nodeId: node(2), keepsLease: true });
  const heir = replica.expect('acquired', acquireCommand(3, { attributes: attributes(2) })).lease;
  expect(heir.subnet).toBe(subnet);
});

describe('a host that is migrated from flannel', () => {
  const leases = [...takenOver(flannel(2), flannel(3)).state.leases.values()];
  const ask = (n: number, ...subnets: readonly string[]) =>
    keptForAnother(leases, {
      nodeId: node(9),
      publicIp: profile(n).address,
      publicIpv6: null,
      subnets: subnets.map(toCidr),
    });

  test("is refused, with the holder's name, rather than losing the subnet of its containers", () => {
    expect(ask(4, '10.5.3.0/24')).toMatchObject({ code: 'subnet-of-another-host', exitCode: 7 });
    expect(ask(4, '10.5.3.0/24')?.text).toContain('10.5.3.0/24, which is leased to 192.0.2.3');
    expect(ask(2, '10.5.2.0/24', '10.5.3.0/24')?.fix).toContain('--public-ip 192.0.2.3');
  });

  test('keeps its subnet if that is its own or unassigned', () => {
    expect(ask(3, '10.5.3.0/24')).toBeNull();
    expect(ask(4, '10.5.4.0/24')).toBeNull();
    expect(ask(4)).toBeNull();
  });
});

describe('a flannel import in which hosts cannot keep their subnets fails with a clear error', () => {
  const config = configOf('{"Network":"10.5.0.0/16"}');
  test.each<[string, readonly FlannelHost[], RegExp]>([
    [
      'for a subnet outside the network',
      [flannel(2, { subnet: toCidr('10.6.2.0/24') })],
      /10\.6\.2\.0\/24 of 192\.0\.2\.2/,
    ],
    [
      'for a subnet of another prefix length',
      [flannel(2, { subnet: toCidr('10.5.2.0/25') })],
      /does not fit the network/,
    ],
    [
      'for an IPv6 subnet in an IPv4-only network',
      [flannel(2, { ipv6Subnet: toCidr('fd00::/64') })],
      /does not fit the network/,
    ],
    ['for a host without a subnet', [flannel(2, { subnet: null })], /has no subnet/],
    ['for a host without an address', [flannel(2, { publicIp: null })], /has no host address/],
    [
      'for two hosts with the same address',
      [flannel(2), flannel(3, { publicIp: toIp('192.0.2.2') })],
      /192\.0\.2\.2 has two/,
    ],
    [
      'for a duplicate subnet',
      [flannel(2), flannel(3), flannel(4, { subnet: toCidr('10.5.2.0/24') })],
      /overlap/,
    ],
  ])('%s', (_, hosts, said) => {
    expect(flannelHostsError(config, hosts)?.text).toMatch(said);
    expect(flannelHostsError(config, hosts)?.exitCode).toBe(2);
    const founding = bootstrapCommand({ flannelHosts: hosts });
    expect(new Replica().refused(founding)).toBe('flannel-dump-unusable');
  });
});

describe('an imported flannel network', () => {
  const wide = configOf(
    '{"Network":"10.0.0.0/8","SubnetLen":20,"SubnetMin":"10.10.0.0","SubnetMax":"10.99.0.0"}',
  );
  const on = (publicIp: string, subnet: string): FlannelHost =>
    flannel(1, { publicIp: toIp(publicIp), subnet: toCidr(subnet) });

  test('is narrowed to exclude the LAN, provided that all leases still fit', () => {
    expect(networkWithoutHosts(wide, [on('10.118.221.107', '10.16.48.0/20')])).toEqual({
      network: '10.0.0.0/10',
      subnetMin: '10.10.0.0',
      subnetMax: '10.63.240.0',
    });
    const around = [on('10.50.0.1', '10.16.48.0/20'), on('10.50.0.2', '10.80.0.0/20')];
    expect(networkWithoutHosts(wide, around)).toBeNull();
  });

  test('is unchanged if it does not contain the LAN', () => {
    expect(networkWithoutHosts(wide, [on('192.168.1.7', '10.16.48.0/20')])).toBeNull();
  });
});
