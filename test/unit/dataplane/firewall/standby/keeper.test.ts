import { mkdirSync } from 'node:fs';
import { expect, test } from 'vitest';
import type { FirewallEngine } from '../../../../../src/dataplane/firewall/rules/config.ts';
import { BootFilters } from '../../../../../src/dataplane/firewall/standby/boot-filters.ts';
import { type FilterName, STANDBY_FILTERS } from '../../../../../src/dataplane/firewall/standby/filters.ts';
import { keepBootFilters, type PassFacts } from '../../../../../src/dataplane/firewall/standby/keeper.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import type { Table } from '../../../../../src/linux/firewall/nft/nft-description.ts';
import { FileTree } from '../../../../support/file-tree.ts';
import { firewallConfig } from '../../../../support/samples/firewall-config.ts';

const RUNNING: FirewallEngine = { version: '28.2.1', firewallBackend: 'iptables', networks: [] };
const TABLES: readonly Table[] = [{ family: 'ip', sets: [], chains: [] }];
const bridge = (name: string) => ({ index: 5, name, kind: 'bridge', master: null, loopback: false });

const PLAIN: PassFacts = {
  config: firewallConfig({ engine: RUNNING }),
  interfaces: { links: [], addresses: [] },
  restrictions: [],
  subnet: [],
  filtersDepartures: true,
};
const PROTECTING: PassFacts = {
  ...PLAIN,
  interfaces: { links: [bridge('tsfl-0123456789'), bridge('docker0')], addresses: [] },
  restrictions: TABLES,
  subnet: [{ network: toCidr('fd05::/48'), subnet: toCidr('fd05::/64'), bridges: ['docker0'] }],
};

function newFilters(): BootFilters {
  return new BootFilters(new FileTree({ 'usr/lib/systemd/system/docker.service': '[Service]\n' }).root);
}

function installed(filters: BootFilters): readonly string[] {
  return Object.keys(STANDBY_FILTERS).filter((name) => filters.exists(name as FilterName));
}

test("drop-ins come and go with what they protect, and the projects' goes with the last named network", async () => {
  const filters = newFilters();
  await filters.sync('egress', TABLES);
  expect(await keepBootFilters(filters, PROTECTING)).toEqual([]);
  expect(installed(filters)).toEqual(['subnet', 'bridge', 'restrictions', 'egress', 'departure']);
  await keepBootFilters(filters, PLAIN);
  expect(installed(filters)).toEqual(['departure']);
});

test.each([
  ['has not responded', null],
  ['is stopped', { ...RUNNING, isStopped: true }],
])('while Docker %s, the drop-ins for its bridges stay as they are', async (_, engine) => {
  const filters = newFilters();
  await keepBootFilters(filters, PROTECTING);
  const read = () => Promise.all([filters.read('subnet'), filters.read('bridge'), filters.read('departure')]);
  const before = await read();

  const families = PLAIN.config.families.map((family) => ({ ...family, network: toCidr('10.4.0.0/15') }));
  const facts = { ...PLAIN, config: firewallConfig({ engine, families }) };
  await keepBootFilters(filters, facts);
  expect(await read()).toEqual(before);

  await filters.sync('departure', null);
  await keepBootFilters(filters, facts);
  expect(await filters.read('departure')).toContain('10.4.0.0/15');
});

test('a drop-in whose facts are unknown stays', async () => {
  const filters = newFilters();
  await keepBootFilters(filters, PROTECTING);
  await keepBootFilters(filters, { ...PROTECTING, restrictions: null, subnet: null });
  expect(installed(filters)).toEqual(['subnet', 'bridge', 'restrictions', 'departure']);
});

test('a Kubernetes node gets no departure filter', async () => {
  const filters = newFilters();
  await keepBootFilters(filters, { ...PLAIN, filtersDepartures: false });
  expect(installed(filters)).toEqual([]);
});

test.each<[FilterName, string, readonly FilterName[]]>([
  ['bridge', 'named-networks-open-at-boot', ['subnet', 'departure']],
  ['subnet', 'rules-missing-at-boot', ['bridge', 'departure']],
])(
  'an unwritable drop-in of the %s filter is reported as %s, and stops no other',
  async (name, code, others) => {
    const filters = newFilters();
    // Not even root can replace a directory with a file.
    mkdirSync(filters.path(name), { recursive: true });
    expect(await keepBootFilters(filters, PROTECTING)).toMatchObject([
      { code, text: expect.stringContaining(filters.path(name)) },
    ]);
    expect(installed(filters)).toEqual(expect.arrayContaining([...others]));
  },
);
