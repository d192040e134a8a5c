import { beforeEach, describe, expect, test, vi } from 'vitest';
import type { Lease } from '../../../../src/cluster/state/leases/lease.ts';
import type { HostState } from '../../../../src/dataplane/host-state.ts';
import { TransitFilter } from '../../../../src/dataplane/transit/transit-filter.ts';
import { EXIT, TsflannelError } from '../../../../src/lib/errors.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { NftTables } from '../../../../src/linux/firewall/nft/nft-tables.ts';
import { settle, type TableBench, tableBench } from '../../../support/fakes/table-bench.ts';
import type { FakeNftables } from '../../../support/in-process/fake-nftables.ts';
import { lease, networkConfig } from '../../../support/samples/leases.ts';
import {
  forwarded,
  type Leases,
  leasesWith,
  OWN,
  WITHOUT_PORTS,
  withPeerChanged,
} from '../../../support/samples/transit.ts';

const TABLE = 'tsflannel-transit';
const HOST = { iface: 'eth0', index: 2, address: toIp('10.0.0.11'), address6: null, mtu: 1500 };
const OWN_LEASE = lease(OWN, WITHOUT_PORTS.config.Backend);
const HTTP = forwarded('80', [2], [1]);
const ON_TARGET = leasesWith(HTTP);
const ON_ENTRY = leasesWith(forwarded('80', [1], [2]));

let bench: TableBench;
let nftables: FakeNftables;
let filter: TransitFilter;
const onWrite = vi.fn();

beforeEach(() => {
  bench = tableBench();
  nftables = bench.nftables;
  onWrite.mockReset();
  filter = new TransitFilter(bench.tables, onWrite);
});

function hostState(leases: Leases, more: Partial<HostState> = {}): HostState {
  return {
    leases,
    own: OWN_LEASE,
    host: HOST,
    keyPair: null,
    paths: new Map(),
    onLink: new Set(),
    macs: new Map(),
    bridges: new Map(),
    engine: null,
    counted: [],
    options: { ipMasq: false, ipMasqFullyRandomDisable: false, iptablesForwardRules: true, fastPath: false },
    ...more,
  };
}

test('the table is in place from the first port to the last, and apply reports each change of that', async () => {
  const seen = [];
  for (const leases of [WITHOUT_PORTS, ON_TARGET, ON_ENTRY, WITHOUT_PORTS]) {
    const hasChanged = await filter.apply(hostState(leases));
    seen.push({ hasChanged, isInPlace: filter.isInPlace, exists: nftables.text(TABLE) !== '' });
  }
  expect(seen).toEqual([
    { hasChanged: false, isInPlace: false, exists: false },
    { hasChanged: true, isInPlace: true, exists: true },
    { hasChanged: false, isInPlace: true, exists: true },
    { hasChanged: true, isInPlace: false, exists: false },
  ]);
  expect(filter.problems).toEqual([]);
});

test('an accepted table is in place although nft cannot list it', async () => {
  vi.spyOn(bench.tables, 'list').mockResolvedValue('');
  await filter.apply(hostState(ON_TARGET));
  expect(filter.isInPlace).toBe(true);
});

describe('prepare', () => {
  test('writes the table before the first routes, and only then', async () => {
    await filter.prepare(hostState(ON_TARGET));
    expect(filter.isInPlace).toBe(true);
    const first = nftables.text(TABLE);
    await filter.prepare(hostState(ON_ENTRY));
    expect(nftables.text(TABLE)).toBe(first);
  });

  test("leaves the previous agent's table on a host without a tunnel, whose device may still exist", async () => {
    nftables.load(`table ip ${TABLE}`);
    await filter.prepare(hostState(WITHOUT_PORTS));
    expect(nftables.text(TABLE)).not.toBe('');
  });
});

describe('when nft refuses', () => {
  /** A change that admits the same senders and ports. */
  const SMALLER_MTU = hostState(ON_TARGET, { host: { ...HOST, mtu: 1400 } });

  async function refuseAfterFirstTable(): Promise<void> {
    await filter.apply(hostState(ON_TARGET));
    nftables.refuses = /tsflannel-transit/;
  }

  test('the first table, it is not in place and there is a problem until a retry succeeds', async () => {
    nftables.refuses = /tsflannel-transit/;
    await filter.apply(hostState(ON_TARGET));
    expect(filter.isInPlace).toBe(false);
    expect(filter.problems).toMatchObject([
      { code: 'ports-not-forwarded', text: expect.stringContaining('Operation not supported') },
    ]);
    expect(onWrite).not.toHaveBeenCalled();

    nftables.refuses = null;
    await settle();
    expect(onWrite).toHaveBeenCalled();
    expect(await filter.apply(hostState(ON_TARGET))).toBe(true);
    expect(filter.problems).toEqual([]);
  });

  test('a change that admits the same packets, the earlier table counts', async () => {
    await refuseAfterFirstTable();
    expect(await filter.apply(SMALLER_MTU)).toBe(false);
    expect([filter.isInPlace, filter.problems.length]).toEqual([true, 1]);
  });

  test.each<[string, Leases]>([
    ['another port', leasesWith(forwarded('81', [2], [1]))],
    ['another entry', leasesWith(forwarded('80', [3], [1]))],
    ['another subnet of the entry', withPeerChanged(ON_TARGET, 2, () => ({ subnet: toCidr('10.5.9.0/24') }))],
    ['another transit address', leasesWith(HTTP, [1, 7])],
    ['another UDP port', { ...ON_TARGET, config: networkConfig({ Type: 'vxlan', Port: 4789 }) }],
  ])('a table for %s, the earlier one does not count until that change is undone', async (_, leases) => {
    await refuseAfterFirstTable();
    expect(await filter.apply(hostState(leases))).toBe(true);
    expect(filter.isInPlace).toBe(false);
    await filter.apply(SMALLER_MTU);
    expect(filter.isInPlace).toBe(true);
  });

  test.each([
    ['counts if it admits the same packets', SMALLER_MTU, true],
    ['does not count if it admits another port', hostState(leasesWith(forwarded('81', [2], [1]))), false],
  ])("a restarted agent's first table, the earlier one %s", async (_, state, isInPlace) => {
    await refuseAfterFirstTable();
    const restarted = new TransitFilter(
      new NftTables(async (argv, input) => nftables.run(argv, input), nftables),
      onWrite,
    );
    await restarted.prepare(state);
    expect([restarted.isInPlace, restarted.problems.length]).toEqual([isInPlace, 1]);
  });

  test.each([`delete table ip ${TABLE}`, `flush table ip ${TABLE}`])(
    'a change after "%s", the earlier table does not count',
    async (command) => {
      await filter.apply(hostState(ON_TARGET));
      nftables.load(command);
      nftables.refuses = /tsflannel-transit/;
      await filter.apply(SMALLER_MTU);
      expect(filter.isInPlace).toBe(false);
    },
  );

  test('a change and cannot list the earlier table, that does not count', async () => {
    await refuseAfterFirstTable();
    vi.spyOn(bench.tables, 'list').mockRejectedValue(
      TsflannelError.of('firewall-tool-failed', EXIT.failed, 'nft has crashed.', ''),
    );
    await filter.apply(SMALLER_MTU);
    expect(filter.isInPlace).toBe(false);
  });
});

describe('the table', () => {
  async function itemsOf(name: string, state: HostState): Promise<readonly string[]> {
    await filter.apply(state);
    return nftables.items(TABLE, name);
  }
  const withAttributes = ({ attributes }: Lease, more: Partial<Lease['attributes']>): Partial<Lease> => ({
    attributes: { ...attributes, ...more },
  });

  test('admits from each entry only the probe and its own ports', async () => {
    const state = hostState(
      leasesWith([...forwarded('2222:22', [2], [1]), ...forwarded('53-54/udp', [3], [1])]),
    );
    expect(await itemsOf('tsf-ports-2', state)).toEqual([
      'ip saddr 247.0.32.1 tcp dport 9 goto tsf-refuse',
      'tcp dport 22 accept',
    ]);
    expect((await itemsOf('tsf-ports-3', state)).slice(1)).toEqual(['udp dport 53-54 accept']);
  });

  test('admits no new connection from a host that is only a target', async () => {
    expect(await itemsOf('tsf-senders', hostState(ON_ENTRY))).toEqual(['10.5.2.0 : jump tsf-sender-2']);
    expect(await itemsOf('tsf-entries', hostState(ON_ENTRY))).toEqual([]);
  });

  test.each([
    ['the interface without a path', {}, 1410],
    ['the smallest path, also one that is not selected', { direct: 1500, vxlan: 1450 }, 1360],
    ['the interface if the path is larger', { direct: 9000 }, 1410],
  ])('clamps segments to %s', async (_, mtus, size) => {
    const paths = new Map([[toCidr('10.5.2.0/24'), { kind: 'direct', mtus } as const]]);
    expect(await itemsOf('tsf-clamp', hostState(ON_ENTRY, { paths }))).toEqual([
      `ip saddr 247.0.16.2 tcp option maxseg size set ${size}`,
      `ip daddr 247.0.32.1 tcp option maxseg size set ${size}`,
    ]);
  });

  test.each([
    ['its public address', OWN.address, HOST.address, OWN.address],
    ["its interface's address if it has no public one", null, HOST.address, HOST.address],
    ["its interface's address instead of a placeholder", '127.128.0.1', HOST.address, HOST.address],
    ['its base address if it has no other', null, null, '10.5.1.0'],
  ])(
    "gives clients from the container network the entry's address: %s",
    async (_, publicIp, address, source) => {
      const own = {
        ...OWN_LEASE,
        ...withAttributes(OWN_LEASE, { publicIp: publicIp === null ? null : toIp(publicIp) }),
      };
      expect(
        await itemsOf('tsf-sources', hostState(ON_ENTRY, { own, host: { ...HOST, address } })),
      ).toContain(`ct status dnat ip saddr 10.5.0.0/16 snat to ${source}`);
    },
  );

  test.each<[string, Partial<Lease['attributes']>, readonly string[]]>([
    ['both addresses of a target', { interfaceIp: toIp('10.0.0.12') }, ['10.0.0.12', '192.0.2.12']],
    [
      "not the address of a target's router",
      { interfaceIp: toIp('10.0.0.12'), behindNat: true },
      ['10.0.0.12'],
    ],
    ['no address that a target lacks', { publicIp: null }, ['192.0.2.12']],
  ])('replaces as a source %s, and none of an entry', async (_, attributes, addresses) => {
    const leases = leasesWith([...forwarded('80', [1], [2]), ...forwarded('443', [3], [1])]);
    const changed = withPeerChanged(leases, 2, (peer) => withAttributes(peer, attributes));
    expect(await itemsOf('tsf-targets', hostState(changed))).toEqual(addresses);
  });

  test('names those bridges of containers that its patterns miss, in a fixed order', async () => {
    const usual = await itemsOf('tsf-sources', hostState(ON_ENTRY));
    const devices = ['mail0', 'docker0', 'br-1a2b', 'tsfl12', 'podman1', null, 'docker01', 'my-br-0'];
    const networks = devices.map((device) => ({ device, subnets: [], options: {} }));
    const engine = { version: '28.2.1', firewallBackend: 'iptables', networks } as const;
    const rules = await itemsOf('tsf-sources', hostState(ON_ENTRY, { engine }));
    expect(rules).toHaveLength(usual.length + 3);
    expect(rules.filter((rule) => !usual.includes(rule))).toEqual(
      ['docker01', 'mail0', 'my-br-0'].map(
        (name) => `ct status dnat iifname "${name}" iifname != "eth0" snat to ${OWN.address}`,
      ),
    );
  });
});
