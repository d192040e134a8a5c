import { describe, expect, test } from 'vitest';
import { rangeText } from '../../../../src/config/ports.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { exposureOf } from '../../../../src/services/ports/nat-clients.ts';
import { natPorts } from '../../../../src/services/ports/nat-ports.ts';
import { address, foreignRoute, link } from '../../../support/samples/kernel.ts';
import { parseRuleset } from '../../../support/samples/parse-ruleset.ts';

const OWN = toIp('203.0.113.10');
const LAN = toIp('192.168.1.1');
const EXPOSURE = { ifaces: ['eth0'], addresses: [OWN] };
const TO_VM = '-j DNAT --to-destination 10.0.0.2:80';

function savedNat(rules: readonly string[]): string {
  const chains = new Set(['PREROUTING', ...rules.map((rule) => rule.split(' ')[0])]);
  return ['*nat', ...[...chains].map((name) => `:${name} -`), ...rules.map((rule) => `-A ${rule}`)].join(
    '\n',
  );
}

function listing(table: string, rules: readonly string[], other: readonly string[] = []): string {
  const base = [
    'chain PREROUTING {',
    'type nat hook prerouting priority dstnat; policy accept;',
    ...rules,
    '}',
  ];
  return [`table ${table} {`, ...base, 'chain other {', ...other, '}', '}'].join('\n');
}

function found(nft: string, saved: readonly string[]): string | undefined {
  const ports = natPorts(parseRuleset(nft, saved), [OWN, LAN], EXPOSURE)?.filter(
    ({ isExternal }) => isExternal,
  );
  return ports?.map((port) => `${rangeText(port)}${port.isPublished ? ' published' : ''}`).join(', ');
}

describe('the NAT of iptables', () => {
  test.each([
    [
      'a forward to a virtual machine',
      [`PREROUTING -d ${OWN}/32 -i eth0 -p tcp -m tcp --dport 2222 ${TO_VM}`],
      '2222/tcp',
    ],
    [
      'a list with a range',
      [`PREROUTING -p udp -m multiport --dports 53,70:79 ${TO_VM}`],
      '53/udp, 70-79/udp',
    ],
    ['a redirect', ['PREROUTING -p tcp -m tcp --dport 80 -j REDIRECT --to-ports 8080'], '80/tcp'],
    [
      'a published port, but not one on loopback',
      [
        'PREROUTING -m addrtype --dst-type LOCAL -j DOCKER',
        `DOCKER ! -i docker0 -p tcp -m tcp --dport 80 ${TO_VM}`,
        `DOCKER -d 127.0.0.1/32 ! -i docker0 -p tcp -m tcp --dport 81 ${TO_VM}`,
      ],
      '80/tcp published',
    ],
    [
      'a NodePort, but not the ClusterIP of the same pod',
      [
        'PREROUTING -m comment --comment "portals -d 10.0.0.9/32 -j OTHER" -j SERVICES',
        'SERVICES -d 10.43.0.1/32 -p tcp -m tcp --dport 443 -j POD',
        'SERVICES -p tcp -m comment --comment web -m tcp --dport 30080 -g POD',
        `POD -p tcp -m tcp ${TO_VM}`,
      ],
      '30080/tcp',
    ],
  ])('has %s', (_, rules, expected) => {
    expect(found('', [savedNat(rules), '', savedNat(rules)])).toBe(expected);
  });

  test.each([
    ['in a chain that nothing jumps to', `DOCKER -p tcp -m tcp --dport 80 ${TO_VM}`],
    ["for the host's own connections", `OUTPUT -p tcp -m tcp --dport 80 ${TO_VM}`],
    ['for another address', `PREROUTING -d 203.0.113.11/32 -p tcp -m tcp --dport 80 ${TO_VM}`],
    ['for routed traffic', `PREROUTING -p tcp -m addrtype ! --dst-type LOCAL -m tcp --dport 80 ${TO_VM}`],
    ['for loopback', `PREROUTING -i lo -p tcp -m tcp --dport 80 ${TO_VM}`],
    ['for every port but one', `PREROUTING -p tcp -m tcp ! --dport 22 ${TO_VM}`],
    ['for SCTP', `PREROUTING -p sctp -m sctp --dport 80 ${TO_VM}`],
    ['that only accepts', 'PREROUTING -p tcp -m tcp --dport 80 -j ACCEPT'],
  ])('ignores a rule %s', (_, rule) => {
    expect(found('', [savedNat([rule])])).toBe('');
  });

  test('tells where a port leads', () => {
    const rules = [
      `PREROUTING -p tcp --dport 1 ${TO_VM}`,
      'PREROUTING -p tcp --dport 2 -j DNAT --to-destination 10.0.0.3',
    ];
    expect(natPorts(parseRuleset('', [savedNat(rules)]), [OWN], EXPOSURE)?.map(({ to }) => to)).toEqual([
      { ip: '10.0.0.2', port: 80 },
      { ip: '10.0.0.3', port: 2 },
    ]);
  });

  test('is unknown if chains jump to each other without end', () => {
    expect(found('', [savedNat(['PREROUTING -j A', 'A -j A', 'A -j A', 'A -j A'])])).toBeUndefined();
  });
});

describe('a rule counts only if external clients meet it', () => {
  test.each([
    ['-i eth+', true],
    ['! -i br-lan', true],
    ['! -s 10.0.0.0/8', true],
    ['! -d 127.0.0.0/8', true],
    ['-m set ! --match-set banned src', true],
    ['-i br-lan', false],
    ['! -i eth0', false],
    ['-s 192.168.1.0/24', false],
    ['-m iprange --src-range 10.0.0.1-10.0.0.9', false],
    [`-d ${LAN}/32`, false],
    [`! -d ${OWN}/32`, false],
    ['-m set --match-set proxied dst', false],
    ['-m set ! --match-set direct dst', false],
    ['-m mark --mark 0x1', false],
  ])('iptables %s: %s', (match, counts) => {
    const redirect = '-p tcp -m tcp --dport 80 -j REDIRECT --to-ports 3128';
    for (const rules of [[`PREROUTING ${match} ${redirect}`], [`PREROUTING ${match} -j A`, `A ${redirect}`]])
      expect(found('', [savedNat(rules)])).toBe(counts ? '80/tcp' : '');
  });

  test.each([
    ['iifname { "eth*", "wg0" }', true],
    ['iifname != "br-lan"', true],
    ['ip saddr != @banned', true],
    ['iif "br-lan"', false],
    ['iifname != { "eth0", "eth1" }', false],
    ['iifname @lans', false],
    ['ip saddr 192.168.1.0/24', false],
    ['ip saddr @guests', false],
    ['ip daddr @proxied', false],
    [`ip daddr != ${OWN}`, false],
    ['ip daddr . tcp dport @proxied', false],
    ['meta mark 0x00000001', false],
  ])('nftables %s: %s', (match, counts) => {
    const rule = `${match} tcp dport 80 redirect to :3128`;
    expect(found(listing('inet own', [rule]), [])).toBe(counts ? '80/tcp' : '');
  });

  test.each([
    ['eth0', ['eth0', 'eth1'], ['10.0.0.5', OWN]],
    ['br-lan', ['br-lan', 'eth1'], ['10.0.0.5', OWN, LAN]],
  ])('with a default route on %s they arrive by %j', (iface, ifaces, reached) => {
    const links = [link('eth0', 2), link('eth1', 3), link('br-lan', 4, { kind: 'bridge' })];
    const addresses = [address('eth0', '10.0.0.5'), address('eth1', OWN), address('br-lan', LAN)];
    const exposure = exposureOf({ links, addresses }, [foreignRoute('0.0.0.0/0', { iface })]);
    expect(exposure).toEqual({ ifaces, addresses: reached });
  });

  test('without a default route or a public address they arrive by any card', () => {
    const links = [link('eth0', 2), link('br-lan', 4, { kind: 'bridge' })];
    const addresses = [address('eth0', '10.0.0.5'), address('br-lan', LAN)];
    expect(exposureOf({ links, addresses }, []).ifaces).toEqual(['eth0']);
  });
});

describe('the NAT of nftables', () => {
  test.each([
    [
      'iifname "eth0" tcp dport { 80, 8000-8009 } counter packets 0 bytes 0 dnat to 10.0.0.2',
      '80/tcp, 8000-8009/tcp',
    ],
    [`ip daddr ${OWN} meta l4proto { tcp, udp } th dport 53 dnat ip to 10.0.0.2:53`, '53/tcp, 53/udp'],
    ['dnat to tcp dport map { 80 : 10.0.0.2, 443 : 10.0.0.3 }', '80/tcp, 443/tcp'],
    ['udp dport 53 redirect to :5353 comment "for ip daddr 10.0.0.9"', '53/udp'],
    ['tcp dport 80 counter packets 0 bytes 0 xt target "DNAT"', '80/tcp'],
    ['ip daddr 10.43.0.1 tcp dport 443 dnat to 10.0.0.2', ''],
    ['tcp dport != 22 dnat to 10.0.0.2', ''],
    ['tcp dport @ports dnat to 10.0.0.2', ''],
    ['tcp dport 80 dnat ip6 to [fd00::2]:80', ''],
    ['tcp dport 80 ct status dnat accept', ''],
  ])('%s takes "%s"', (rule, expected) => {
    expect(found(listing('inet own', [rule]), [])).toBe(expected);
  });

  test.each([
    ['ip docker-bridges', '80/tcp published'],
    ['inet netavark', '80/tcp published'],
    ['ip tsflannel-ports', ''],
    ['ip6 own', ''],
  ])('in the table %s is "%s"', (table, expected) => {
    const published =
      'iifname != "docker0" tcp dport 80 counter packets 0 bytes 0 dnat to 172.17.0.2:80 comment "DNAT"';
    expect(found(listing(table, ['fib daddr type local jump other'], [published]), [])).toBe(expected);
  });

  test("has iptables' table only if iptables-save leaves that out", () => {
    const nft = listing('ip nat', ['tcp dport 80 dnat to 10.0.0.2']);
    expect(found(nft, ["# Table `nat' is incompatible, use 'nft' tool."])).toBe('80/tcp');
    expect(found(nft, [savedNat([`PREROUTING -p tcp --dport 80 ${TO_VM}`])])).toBe('80/tcp');
  });

  test('is found in the other tables if one cannot be read', () => {
    const readable = listing('ip vms', ['tcp dport 2222 dnat to 10.0.0.2:22']);
    expect(found(`something new\n${readable}`, [])).toContain('2222');
  });
});
