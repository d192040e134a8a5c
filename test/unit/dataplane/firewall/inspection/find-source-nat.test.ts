import { expect, test } from 'vitest';
import { findSourceNat } from '../../../../../src/dataplane/firewall/inspection/find-source-nat.ts';
import { UNKNOWN } from '../../../../../src/dataplane/firewall/rules/foreign/foreign-rule.ts';
import { parseRuleset } from '../../../../support/samples/parse-ruleset.ts';
import { nativeNat, natOf, savedNat } from './nat-samples.ts';

const TO_ETH0 = { field: 'out', values: ['eth0'], isNegated: false };

test.each([
  ['-o eth0 -j MASQUERADE --random-fully'],
  ['-o eth0 -m comment --comment "not -j RETURN" -j SNAT --to-source 192.0.2.1'],
  ['-o eth0 -j MINE', '-A MINE -j MASQUERADE'],
  ['oifname "eth0" counter packets 1 bytes 2 masquerade random comment "lan"'],
  ['oif "eth0" snat ip to 192.0.2.1'],
  ['oifname "eth0" xt target "MASQUERADE"'],
])('finds source NAT with its conditions: %s', (...rules) => {
  expect(natOf(rules)).toMatchObject({
    rules: [{ action: { kind: 'snat' }, conditions: [TO_ETH0], runtime: null }],
    isComplete: true,
  });
});

test.each([
  '-A UNUSED -j MASQUERADE',
  '-m comment --comment " -j MASQUERADE" -j ACCEPT',
  'ct status snat accept',
  'oifname "masquerade" accept',
  'ip6 saddr fd00::/64 masquerade',
  'snat ip6 to fd00::1',
])('finds no source NAT of IPv4 in %s', (rule) => {
  expect(natOf([rule]).rules).toEqual([]);
});

test.each(['-j NETMAP --to 10.1.0.0/24', 'oifname vmap @zones', 'snat ip to ip saddr map @public'])(
  'a rule that cannot be followed has an unknown condition: %s',
  (rule) => expect(natOf([rule]).rules[0]?.conditions).toContainEqual(UNKNOWN),
);

test.each([
  ['docker', ['-s 172.17.0.0/16 ! -o docker0 -j MASQUERADE']],
  ['docker', ['-s 172.17.0.2/32 -d 172.17.0.2/32 -p tcp -m tcp --dport 80 -j MASQUERADE']],
  ['podman', ['-s 10.88.0.0/16 -j NETAVARK-1D87', '-A NETAVARK-1D87 ! -d 224.0.0.0/4 -j MASQUERADE']],
  ['cni', ['-s 172.26.64.2/32 -j CNI-5a1f', '-A CNI-5a1f ! -d 224.0.0.0/4 -j MASQUERADE']],
  ['kubernetes', ['-j KUBE-POSTROUTING', '-A KUBE-POSTROUTING -j MASQUERADE']],
  ['kubernetes', ['! -s 10.5.0.0/16 -d 10.5.0.0/16 -m comment --comment "flanneld masq" -j MASQUERADE']],
  [null, ['-s 10.0.0.0/8 -d 10.0.0.0/8 -j MASQUERADE']],
  [null, ['-m comment --comment "like docker0 has" -j MASQUERADE']],
])('the runtime is %s for %s', (runtime, rules) => {
  expect(natOf(rules).rules).toMatchObject([{ runtime }]);
});

test('a rule that several tools list is found once', () => {
  const usual = savedNat('-o eth0 -j MASQUERADE');
  const listing = nativeNat(['oifname "eth0" masquerade'], 'ip nat', 'POSTROUTING');
  const { rules } = findSourceNat(parseRuleset(listing, [usual, savedNat('-j MASQUERADE'), usual]), 4);
  expect(rules.map(({ origin }) => origin)).toEqual(['iptables', 'other-variant']);
});

test('the list is incomplete where the jumps are too many to follow', () => {
  const jumps = Array.from({ length: 100 }, (_, at) => `-A C${at % 10} -j C${(at % 10) + 1}`);
  expect(natOf(['-j C0', ...jumps, '-A C10 -j LOG']).isComplete).toBe(false);
});
