/** test/lab/scenarios/closed-output.long.test.ts follows this advice on real firewalls. */
import { expect, test } from 'vitest';
import { acceptAdvice } from '../../../../src/api/problems/closed-output.ts';
import {
  agentDrops,
  onlyProbesDrop,
  probeDrops,
  type RulesByFamily,
  tunnelDrops,
} from '../../../../src/diagnose/host/closed-output.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { parseTables } from '../../../../src/linux/firewall/iptables/iptables-text.ts';
import { PROBE_ROUTING } from '../../../../src/linux/probes/probe-routing.ts';
import { codeBlock } from '../../../support/manual/manual.ts';

const INNER = {
  src: toIp('10.5.1.0'),
  dst: toIp('10.5.2.0'),
  out: 'flannel.1',
  range: toCidr('10.5.0.0/16'),
};
const OUTER = {
  src: toIp('10.99.1.11'),
  dst: toIp('10.99.1.12'),
  out: 'eth0',
  range: toCidr('10.99.1.0/24'),
};
const VXLAN = { port: 8472, isEncrypted: false };
const WIREGUARD = { port: 51_820, isEncrypted: true };
const ESTABLISHED = '-A OUTPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT';

/** A filter table whose OUTPUT chain has the policy DROP. */
function closed(...lines: readonly string[]): RulesByFamily {
  const tables = parseTables(
    `*filter\n:INPUT ACCEPT [0:0]\n:OUTPUT DROP [0:0]\n${lines.join('\n')}\nCOMMIT\n`,
  );
  return new Map([[4, { iptables: [tables, tables], nftables: [] }]]);
}

function allDrops(rules: RulesByFamily) {
  return [
    ...probeDrops(rules, { ...INNER, out: 'eth0' }, PROBE_ROUTING.direct, true),
    ...probeDrops(rules, INNER, PROBE_ROUTING.tunnel, true),
    ...tunnelDrops(rules, OUTER, VXLAN, 'new').tunnel,
    ...agentDrops(rules, OUTER, 6473),
  ];
}

test('the advice has the rules of the manual, which end the report', () => {
  const manual = codeBlock('../reference/host.md', '--sport 61000').trim().split('\n');
  const rules = manual.map((line) => line.replace(/^iptables | +#.*/g, ''));
  const advised = acceptAdvice(allDrops(closed(ESTABLISHED))).match(/(?<="iptables -w )[^"]*/g);
  expect(advised).toEqual(rules);
  expect(allDrops(closed(...rules))).toEqual([]);
});

test("the accept for DNS responses does not hide the other packets' drops", () => {
  const dns = '-A OUTPUT -p udp -m udp --sport 53 -m mark --mark 0x30000000 -j ACCEPT';
  expect(allDrops(closed(dns))).toHaveLength(allDrops(closed()).length);
});

test('a drop behind an accept that cannot be evaluated is not reported', () => {
  expect(allDrops(closed('-A OUTPUT -m owner --uid-owner 0 -j ACCEPT'))).toEqual([]);
});

test('an accept for a mark may let the probes out, because another rule may set that mark', () => {
  const rules = closed('-A OUTPUT -m mark --mark 0x1/0x1 -j ACCEPT');
  expect(probeDrops(rules, INNER, PROBE_ROUTING.tunnel, true)).toEqual([]);
});

const BY_USER = '-A OUTPUT -m owner --uid-owner 42 -j ACCEPT';
const TUNNEL_OUT = '-A OUTPUT -p udp --dport 8472 -j ACCEPT';
const BLOCKLIST = '-A OUTPUT -m set --match-set blocked dst -j DROP';

test.each([
  ['an unrelated accept, beside an open tunnel', [BY_USER, TUNNEL_OUT], '-P OUTPUT DROP'],
  ['a blocklist, behind an open tunnel', [TUNNEL_OUT, BLOCKLIST, '-A OUTPUT -j ACCEPT'], BLOCKLIST],
  ['an accept that may be the only one for the tunnel', [BY_USER], undefined],
  ['a blocklist that may hit the tunnel too', [BLOCKLIST, '-A OUTPUT -j ACCEPT'], undefined],
  [
    'an input chain that may close the tunnel',
    [BY_USER, TUNNEL_OUT, '-A INPUT -m set --match-set admins src -j ACCEPT', '-A INPUT -j DROP'],
    undefined,
  ],
  ['no rule that may drop it', ['-A OUTPUT -j ACCEPT'], undefined],
])('a probe that the kernel has refused excuses the peer only if the tunnel passes: %s', (_, lines, rule) => {
  const rules = closed(...lines);
  const probes = probeDrops(rules, INNER, PROBE_ROUTING.tunnel, true, true);
  const drop = onlyProbesDrop({ probes, ...tunnelDrops(rules, OUTER, VXLAN, 'new') });
  expect(drop?.rule.replace('iptables -t filter ', '')).toBe(rule);
});

test('agent probes replace dropped pings, unless the peer has no agent', () => {
  const rules = closed('-A OUTPUT -p udp -m udp --dport 6473 -j ACCEPT');
  expect(probeDrops(rules, INNER, PROBE_ROUTING.tunnel, true)).toEqual([]);
  expect(probeDrops(rules, INNER, PROBE_ROUTING.tunnel, false)).toMatchObject([
    { accept: { protocol: 'ping' } },
  ]);
});

test.each([
  ['VXLAN may leave', VXLAN, 'new', ['-A OUTPUT -p udp --dport 8472 -j ACCEPT'], true],
  ['VXLAN may not leave', VXLAN, 'new', [ESTABLISHED], false],
  ['VXLAN may not enter', VXLAN, 'new', ['-A OUTPUT -o eth0 -j ACCEPT', '-A INPUT -p udp -j DROP'], false],
  ['WireGuard may not connect', WIREGUARD, 'new', [ESTABLISHED], false],
  ["WireGuard replies to the peer's connection", WIREGUARD, 'established', [ESTABLISHED], true],
  ['WireGuard may not reply', WIREGUARD, 'established', [], false],
] as const)(
  'if %s, "only the probes are dropped" is decided by the tunnel',
  (_, tunnel, state, lines, expected) => {
    const rules = closed(...lines);
    const probes = probeDrops(rules, INNER, PROBE_ROUTING.tunnel, true);
    expect(onlyProbesDrop({ probes, ...tunnelDrops(rules, OUTER, tunnel, state) }) !== null).toBe(expected);
  },
);

test.each([
  ['its default policy', [], 'ufw allow out to'],
  ['a rule of its command', ['-A ufw-user-output -p tcp -j DROP'], 'ufw prepend allow out to'],
  ['a rule in its files', ['-A ufw-before-output -p tcp -j DROP'], 'iptables -w -I OUTPUT 1 -d'],
])("ufw's drop by %s gets an accept that comes before it", (_, lines, command) => {
  const chains = [':ufw-before-output - [0:0]', ':ufw-user-output - [0:0]'];
  const rules = closed(
    ...chains,
    '-A OUTPUT -j ufw-before-output',
    ...lines,
    '-A ufw-before-output -j ufw-user-output',
  );
  expect(acceptAdvice(agentDrops(rules, OUTER, 6473))).toContain(`Run "${command} 10.99.1.0/24 `);
});
