/** What source NAT opens between the LANs of a host on which tsflannel has turned forwarding on. */
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  matchPacket,
  type RoutedPacket,
} from '../../../../../src/dataplane/firewall/inspection/packet-match.ts';
import {
  type Baseline,
  type HostInterfaces,
  reliesOnForwarding,
  routingZones,
  takeBaseline,
  withSourceNat,
} from '../../../../../src/dataplane/firewall/inspection/routing-zones.ts';
import { parseIptablesRule } from '../../../../../src/dataplane/firewall/rules/foreign/iptables-rule.ts';
import {
  type KernelRules,
  NO_RULES,
} from '../../../../../src/dataplane/firewall/rules/foreign/kernel-rules.ts';
import { routingRules } from '../../../../../src/dataplane/firewall/rules/iptables/routing-filter.ts';
import { routingTable } from '../../../../../src/dataplane/firewall/rules/routing-table.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { natOf } from './nat-samples.ts';

const LANS = ['eth0', 'eth1', 'eth2'];
const HOST: HostInterfaces = {
  links: LANS.map((name, index) => ({ index, name, kind: null, master: null, loopback: false })),
  addresses: [{ iface: 'virbr0', ip: toIp('192.168.122.1'), prefixLength: 24, scope: 'global' }],
};
const IN_CHAIN = ['-j MINE', '-A MINE -o eth0 -j MASQUERADE'];

const kernelWith = (rules: readonly string[]): KernelRules => ({ ...NO_RULES, sourceNat: natOf(rules) });
const baselineOf = (rules: readonly string[]): Baseline =>
  withSourceNat(takeBaseline(HOST, kernelWith(rules)), kernelWith(rules));

function opened(rules: readonly string[], baseline = baselineOf([])): readonly string[] {
  const { fromLan } = routingRules(routingZones(4, HOST, kernelWith(rules), baseline, ['apps']));
  return fromLan.flatMap((rule) => /^-A \S+ ?(.*) -j RETURN$/.exec(rule)?.[1] ?? []);
}

test.each([
  [['-s 10.1.0.0/24 ! -o eth1 -j MASQUERADE'], ['-s 10.1.0.0/24 ! -o eth1']],
  [['-s 10.1.0.0/24 -j MINE', '-A MINE -s 10.0.0.0/8 -o ppp+ -j MASQUERADE'], ['-s 10.1.0.0/24 -o ppp+']],
  [['-d 10.0.0.0/8 -j RETURN', ...IN_CHAIN], ['! -d 10.0.0.0/8 -o eth0']],
  [['-s 10.0.0.0/8 -j VPN', '-A VPN -j ACCEPT', ...IN_CHAIN], ['! -s 10.0.0.0/8 -o eth0']],
  [['-s 10.0.0.0/8 -g VPN', '-A VPN -j LOG', ...IN_CHAIN], ['! -s 10.0.0.0/8 -o eth0']],
  [['-j VPN', '-A VPN -j RETURN', ...IN_CHAIN], ['-o eth0']],
  [['-m policy --dir out --pol ipsec -j ACCEPT', '-o eth0 -j MASQUERADE'], ['-o eth0']],
  [['iifname { "eth1", "eth2" } ct state new masquerade'], ['-i eth1', '-i eth2']],
  [['oifname != { "eth1", "eth2" } masquerade'], ['-o eth0']],
  [['ip saddr 10.0.0.1-10.0.0.3 masquerade'], ['-s 10.0.0.1/32', '-s 10.0.0.2/31']],
  [
    ['ip saddr 10.1.0.0/24 ip daddr 10.0.0.1 udp dport 53 masquerade'],
    ['-s 10.1.0.0/24 -d 10.0.0.1/32 -p udp -m udp --dport 53'],
  ],
  [['iifname "eth1" ip daddr 10.20.0.0/16 masquerade'], ['-d 10.20.0.0/16 -i eth1']],
  [['iifname != "eth0" masquerade'], ['! -i eth0']],
  [['oifname != "eth0" return', 'masquerade'], ['-o eth0']],
  [['oifname "eth0" ip daddr 0.0.0.0/0 masquerade'], ['-o eth0']],
  [['-j MASQUERADE'], ['']],
  [['-d 10.0.0.1/32 -j MASQUERADE'], ['-d 10.0.0.1/32']],
])('%j opens %j', (rules, matches) => {
  expect(opened(rules)).toEqual(matches);
});

test.each([
  ['no condition, in nftables', ['masquerade']],
  ['no condition, in a chain of its own', ['-j MINE', '-A MINE -j MASQUERADE']],
  ['any source', ['ip saddr 0.0.0.0/0 masquerade']],
  ['only a protocol', ['-p tcp -j MASQUERADE']],
  ['only an excluded destination', ['ip daddr != 224.0.0.0/4 masquerade']],
  ['only excluded sources', ['ip saddr 10.0.0.0/8 return', 'ip saddr 127.0.0.0/8 return', 'masquerade']],
  ['only a range of destinations', ['-m iprange --dst-range 10.0.0.2-10.0.0.9 -j MASQUERADE']],
  ['loopback excluded', ['oifname != "lo" masquerade']],
  ['loopback excluded, in iptables', ['! -o lo -j MASQUERADE']],
  ['several interfaces excluded that are no LAN', ['iifname != "lo" oifname != { "lo", "wg*" } masquerade']],
  ['a return for loopback', ['oifname "lo" return', 'masquerade']],
  ["a forwarded port's server", ['-d 10.0.0.2/32 -p tcp -m tcp --dport 80 -j MASQUERADE']],
  ["a forwarded port's server and its LAN", ['oifname "eth1" ip daddr 10.0.0.2 tcp dport 80 masquerade']],
  ["a forwarded port's server and the uplink", ['iifname "eth0" ip daddr 10.0.0.2 masquerade']],
  ["a forwarded port and its server's LAN", ['-o eth1 -p tcp -m tcp --dport 80 -j MASQUERADE']],
  ['forwarded ports and both interfaces', ['iifname "eth0" oifname "eth1" tcp dport { 80, 443 } masquerade']],
  ['a wildcard for all LANs', ['oifname "eth*" masquerade']],
  ['a mark', ['-o eth0 -m mark --mark 0x1 -j MASQUERADE']],
  ['an ipset in the jump', ['-m set --match-set lan src -j MINE', '-A MINE -j MASQUERADE']],
  ['a named set', ['ip saddr @lan masquerade']],
  ['a map', ['snat ip to ip saddr map @public']],
  ['a port without a protocol', ['th dport 53 masquerade']],
  ['an exemption by a mark', ['meta mark != 0x00000001 return', 'masquerade']],
  ['a name that is a wildcard to iptables', ['oifname "eth+" masquerade']],
  ["Docker's bridge", ['-s 172.17.0.0/16 ! -o docker0 -j MASQUERADE']],
  ["Docker's renamed bridge", ['-s 172.18.0.0/16 ! -o apps -j MASQUERADE']],
  ["a runtime's chain", ['-s 10.88.0.2/32 -j CNI-1', '-A CNI-1 -j MASQUERADE']],
  ["a guest's subnet", ['ip saddr 192.168.122.0/24 masquerade']],
])('source NAT with %s opens nothing', (_, rules) => {
  expect(opened(rules)).toEqual([]);
});

test('an old rule stays closed when its counters or its dialect change', () => {
  const baseline = baselineOf([
    '-s 10.0.0.1/32 -o eth0 -j MASQUERADE',
    'counter packets 0 bytes 0 masquerade',
  ]);
  const rules = ['oifname "eth0" ip saddr 10.0.0.1 masquerade', 'counter packets 1 bytes 60 masquerade'];
  expect(opened(rules, baseline)).toEqual([]);
  expect(reliesOnForwarding(HOST, kernelWith(rules), baseline, 4)).toBe(false);
  expect(reliesOnForwarding(HOST, kernelWith(rules), baselineOf([]), 4)).toBe(true);
});

test('an upgrade opens nothing for the native rules that it finds, even if nft fails at first', () => {
  const released: Baseline = { interfaces: LANS, rules: [] };
  const rules = [...IN_CHAIN, 'oifname "eth1" masquerade'];
  expect(opened(rules, released)).toEqual(['-o eth0']);

  const baseline = withSourceNat(withSourceNat(released, NO_RULES), kernelWith(rules));
  expect(opened([...rules, 'oifname "eth2" masquerade'], baseline)).toEqual(['-o eth0', '-o eth2']);
});

test('a host without iptables gets the same match in nftables', () => {
  const match = 'ip saddr != 10.0.0.0/8 iifname "eth1" oifname != "ppp*" tcp dport 80-90';
  const zones = routingZones(4, HOST, kernelWith([`${match} masquerade`]), baselineOf([]), null);
  expect(routingTable(4, zones, null).chains.flatMap(({ rules }) => rules)).toContain(`${match} accept`);
});

test('a rule with too many exceptions opens nothing, and leaves plain rules open', () => {
  const banned = Array.from({ length: 3_000 }, (_, at) => `10.${at >> 8}.${at & 255}.1`);
  expect(
    opened([`oifname "eth1" ip saddr != { ${banned.join(', ')} } masquerade`, '-o eth0 -j MASQUERADE']),
  ).toEqual(['-o eth0']);
});

test('exactly the packets pass that a chain of returns and masquerades translates', async () => {
  const option = (...tests: string[]) =>
    fc.constantFrom('', '', ...tests, ...tests.map((each) => `! ${each}`));
  const rule = fc
    .tuple(
      option('-s 10.0.0.0/8', '-s 10.64.0.0/10'),
      option('-o eth0', '-o eth1', '-o eth+'),
      fc.constantFrom('', '! -p udp', '-p tcp --dport 80', '-p tcp ! --dport 50:99'),
      fc.constantFrom('-j RETURN', '-j MASQUERADE'),
    )
    .map((words) => ['-A MINE', ...words.filter(Boolean)].join(' '));
  const packet = fc.record({
    src: fc.constantFrom(...['10.0.0.1', '10.64.0.1', '11.0.0.1'].map(toIp)),
    out: fc.constantFrom(...LANS),
    protocol: fc.constantFrom('tcp', 'udp'),
    port: fc.constantFrom(49, 80, 81),
  });

  await fc.assert(
    fc.property(fc.array(rule, { maxLength: 4 }), fc.array(packet, { minLength: 8 }), (rules, samples) => {
      const matches = opened(['-s 10.0.0.0/7 -j MINE', ...rules]);
      for (const sample of samples) {
        const routed: RoutedPacket = {
          ...sample,
          dst: toIp('192.0.2.1'),
          in: 'eth2',
          state: 'new',
          isForHost: false,
        };
        const meets = (text: string): boolean =>
          matchPacket(parseIptablesRule(text).conditions, routed) === 'yes';
        expect(matches.some(meets)).toBe(rules.find(meets)?.endsWith('MASQUERADE') ?? false);
      }
    }),
  );
});
