import { expect, test } from 'vitest';
import {
  admittedClients,
  CLIENT_GROUPS_MAX,
  type ClientFacts,
  DIVIDED_RANGES_MAX,
} from '../../../../../src/dataplane/firewall/inspection/admitted-clients.ts';
import { SOURCE_RANGES_MAX } from '../../../../../src/dataplane/firewall/inspection/source-ranges.ts';
import {
  NO_RULES,
  type VariantTables,
} from '../../../../../src/dataplane/firewall/rules/foreign/kernel-rules.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { firewallConfig, firewallFamily } from '../../../../support/samples/firewall-config.ts';

/** A host that forwarded before the agent started, and has its subnet on docker0. */
function hostWith(policy: string, ...rules: readonly string[]): ClientFacts {
  const filter = new Map([['FORWARD', { policy, rules: rules.map((rule) => `-A FORWARD ${rule}`) }]]);
  return {
    config: firewallConfig(),
    family: firewallFamily({ bridge: 'docker0' }),
    rules: { ...NO_RULES, tables: { ...NO_RULES.tables, filter } },
    seen: null,
    ingress: { filterSubnet: false, openBridges: [] },
  };
}

test('a host with open containers admits anybody', () => {
  expect(admittedClients(hostWith('ACCEPT'))).toBe(null);
});

test.each<[string, Partial<ClientFacts>]>([
  ['an ingress filter for its subnet', { ingress: { filterSubnet: true, openBridges: [] } }],
  ['an ingress filter for its bridge', { ingress: { filterSubnet: false, openBridges: ['docker0'] } }],
  ['neither Docker nor a bridge', { family: firewallFamily() }],
  ['a Docker that has lost its rules', { seen: { run: 'a', places: ['filter'] } }],
])('a host with %s admits nobody, even under the policy ACCEPT', (_, facts) => {
  expect(admittedClients({ ...hostWith('ACCEPT'), ...facts })).toEqual([]);
});

test('accepts for replies, for containers, or by a match that cannot be followed admit nobody', () => {
  const rules = [
    '-i wg0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT',
    '-i docker0 -j ACCEPT',
    '-d 10.5.1.2/32 -p tcp -m tcp --dport 80 -j ACCEPT',
    '-i wg0 -m set --match-set staff src -j ACCEPT',
    '-i a"b -j ACCEPT',
  ];
  expect(admittedClients(hostWith('DROP', ...rules))).toEqual([]);
});

test('the number of admitted groups is bounded', () => {
  const rules = Array.from({ length: 1_000 }, (_, index) => `-i ppp${index} -j ACCEPT`);
  expect(admittedClients(hostWith('DROP', ...rules))).toHaveLength(CLIENT_GROUPS_MAX);
});

test.each([
  [['-i wg0 ! -s 10.8.1.0/24 -j ACCEPT'], ['0.0.0.0-10.8.0.255', '10.8.2.0-255.255.255.255']],
  [
    ['-i wg0 -s 10.8.0.7/32 -j DROP', '-i wg0 -j ACCEPT'],
    ['0.0.0.0-10.8.0.6', '10.8.0.8-255.255.255.255'],
  ],
  [['-s 10.8.0.128/25 -j DROP', '-i wg0 -s 10.8.0.0/24 -j ACCEPT'], ['10.8.0.0/25']],
  [['-i wg0 -s 10.8.0.0/24 -m iprange ! --src-range 10.8.0.9-10.8.0.255 -j ACCEPT'], ['10.8.0.0-10.8.0.8']],
  [['-i wg0 ! -s 10.8.0.0/24 -j DROP', '-i wg0 -j ACCEPT'], ['10.8.0.0/24']],
  [['-i wg0 -j ACCEPT', '-s 10.8.0.7/32 -j DROP'], [undefined]],
  [['-i eth0 -s 10.8.0.7/32 -j DROP', '-i wg0 -j ACCEPT'], [undefined]],
  [['-i wg0 -m set ! --match-set guests src -j ACCEPT'], []],
])('the rules %j admit the sources %j of the interface', (rules, sources) => {
  expect(admittedClients(hostWith('DROP', ...rules))).toEqual(sources.map((src) => ({ in: 'wg0', src })));
});

test('an accept of a prefix admits it once', () => {
  expect(admittedClients(hostWith('DROP', '-s 10.8.0.0/24 -j ACCEPT'))).toEqual([{ src: '10.8.0.0/24' }]);
});

test('a blocklist that is too long to follow shuts out no client', () => {
  const bans = Array.from({ length: SOURCE_RANGES_MAX }, (_, index) => `-s 203.0.${index}.1/32 -j DROP`);
  expect(admittedClients(hostWith('DROP', ...bans, '-i wg0 -j ACCEPT'))).toEqual([{ in: 'wg0' }]);
});

test('a blocklist before many accepts gives a bounded number of groups, and closes no accepted port', () => {
  const bans = Array.from({ length: 60 }, (_, index) => `-s 203.0.${index}.1/32 -j DROP`);
  const ports = Array.from({ length: 50 }, (_, index) => `${8000 + index}`);
  const accepts = ports.map((port) => `-i wg0 -p tcp -m tcp --dport ${port} -j ACCEPT`);

  const groups = admittedClients(hostWith('DROP', ...bans, ...accepts)) ?? [];
  expect(groups.length).toBeLessThan(DIVIDED_RANGES_MAX);
  expect([...new Set(groups.map(({ port }) => port))]).toEqual(ports);
});

const RANGES = Array.from(
  { length: 3_000 },
  (_, index) => `100.${64 + (index >> 7)}.${(index % 128) * 2}.0/24`,
);

test('among thousands of bans, each accepted client is admitted unless it is banned', () => {
  const bans = [...RANGES, '10.8.0.7/32'].map((range) => `-s ${range} -j DROP`);
  const clients = Array.from({ length: 200 }, (_, index) => `10.8.0.${index}/32`);
  const groups = admittedClients(hostWith('DROP', ...bans, ...clients.map((one) => `-s ${one} -j ACCEPT`)));
  expect(groups?.map(({ src }) => src)).toEqual(clients.toSpliced(7, 1));
});

test("the table filter is not read where Docker's drop in raw admits nobody", () => {
  const unread = {
    policy: 'ACCEPT',
    get rules(): never {
      throw new Error('FORWARD was read');
    },
  };
  const filter = new Map([
    ['FORWARD', unread],
    ['DOCKER-FORWARD', { policy: '-', rules: [] }],
  ]);
  const rules = { ...NO_RULES, tables: { ...NO_RULES.tables, filter } };
  expect(admittedClients({ ...hostWith('ACCEPT'), rules })).toEqual([]);
});

/** A router whose firewall is in nftables, while iptables accepts everything. */
function routerWith(policy: string, ...rules: readonly string[]): ClientFacts {
  const chain = { family: 'inet', table: 'router', name: 'forward', hook: 'forward', policy, rules };
  return { ...hostWith('ACCEPT'), nativeChains: [chain] };
}

test.each([
  ['iifname "wg0" oifname "eth0" accept', []],
  ['iifname "wg0" ip saddr @staff accept', []],
  ['iifname "wg0" th dport 53 accept', []],
  ['ip6 saddr fd77::/64 accept', []],
  ['iifname { "wg0", "tun*" } accept', [{ in: 'wg0' }, { in: 'tun*' }]],
  ['ip saddr 10.8.0.0/24 tcp dport 443 accept', [{ src: '10.8.0.0/24', protocol: 'tcp', port: '443' }]],
])('a native chain that drops all but %s admits %j', (rule, admitted) => {
  expect(admittedClients(routerWith('drop', rule))).toEqual(admitted);
});

test('a native chain excludes only the sources of the address family', () => {
  const router = routerWith(
    'drop',
    'ip saddr 10.8.0.7 drop',
    'ip6 saddr fd77::8000:0:0:0/65 drop',
    'iifname "wg0" ip6 saddr fd77::/64 accept',
  );
  const family = firewallFamily({
    bridge: 'docker0',
    network: toCidr('fd00:5::/48'),
    subnet: toCidr('fd00:5:0:1::/64'),
  });
  expect(admittedClients({ ...router, family })).toEqual([{ in: 'wg0', src: 'fd77::/65' }]);
});

test('a native chain that accepts everything leaves the host without a gateway filter', () => {
  expect(admittedClients(routerWith('accept', 'ct state invalid drop'))).toBe(null);
});

test.each<[string, Partial<VariantTables>]>([
  ['is not installed', { lacks: 'program' }],
  ['cannot read the table', { lacks: 'table', unreadable: ['filter'], nativeTables: ['filter'] }],
])('a native chain with the names of iptables decides where iptables %s', (_, tables) => {
  const place = { family: 'ip', table: 'filter', name: 'FORWARD', hook: 'forward' };
  const router = {
    ...hostWith('ACCEPT'),
    rules: { ...NO_RULES, tables: { ...NO_RULES.tables, ...tables } },
    nativeChains: [{ ...place, policy: 'drop', rules: ['iifname "wg0" accept'] }],
  };
  expect(admittedClients(router)).toEqual([{ in: 'wg0' }]);
});
