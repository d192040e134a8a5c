/** One packet through rules as iptables-save and nft print them. */
import { describe, expect, test } from 'vitest';
import { evaluatePacket, type Hook } from '../../../../../src/dataplane/firewall/inspection/evaluator.ts';
import type { Packet } from '../../../../../src/dataplane/firewall/inspection/packet-match.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { parseTables } from '../../../../../src/linux/firewall/iptables/iptables-text.ts';
import { parseNftRuleset } from '../../../../../src/linux/firewall/nft/nft-chains.ts';

const packet: Packet = {
  src: toIp('10.5.1.2'),
  dst: toIp('10.5.2.2'),
  in: 'docker0',
  out: 'eth0',
  protocol: 'icmp',
  port: null,
  state: 'new',
};

function verdict(
  saved: string,
  nft = '',
  more: Partial<Packet> = {},
  hooks: readonly Hook[] = ['prerouting', 'forward'],
): string {
  const rules = { iptables: [parseTables(saved)], nftables: parseNftRuleset(nft) };
  const { verdict: word, rule } = evaluatePacket(rules, hooks, { ...packet, ...more });
  return rule === null ? word : `${word}: ${rule}`;
}

const filter = (policy: string, ...rules: readonly string[]): string =>
  ['*filter', `:FORWARD ${policy} [0:0]`, ':OTHER - [0:0]', ...rules, 'COMMIT'].join('\n');

describe('the iptables rule evaluator', () => {
  test.each([
    ['the policy applies if no rule matches', '-s 10.6.0.0/16 -j ACCEPT', 'drop'],
    ['an accept rule overrides the policy', '-s 10.5.0.0/16 -d 10.5.2.0/24 -j ACCEPT', 'pass'],
    ['an unsupported rule may accept the packet', '-m set --match-set good src -j ACCEPT', 'unsure'],
  ])('with the policy DROP: %s', (_, rule, word) => {
    const quote = word === 'pass' ? '' : ': iptables -t filter -P FORWARD DROP';
    expect(verdict(filter('DROP', `-A FORWARD ${rule}`))).toBe(word + quote);
  });

  // FORWARD jumps to the chain OTHER, which has these rules. The last of them is quoted.
  test.each([
    ['evaluates an empty ruleset', [], 'pass'],
    ['negation', ['! -s 10.6.0.0/16 -i docker+ ! -o docker0 -j DROP'], 'drop'],
    ['evaluates a rule for another protocol', ['-p tcp -m tcp --dport 80 -j DROP'], 'pass'],
    ['evaluates a connection state match', ['-m conntrack --ctstate RELATED,ESTABLISHED -j DROP'], 'pass'],
    [
      'evaluates a rule with a comment',
      ['-m comment --comment "no -j ACCEPT" -j REJECT --reject-with tcp-reset'],
      'drop',
    ],
    ['evaluates a return rule', ['-j RETURN', '-j DROP'], 'pass'],
    ['evaluates a drop after a log rule', ['-j LOG --log-prefix "x "', '-j DROP'], 'drop'],
    ['treats an unsupported rule as a possible drop', ['-m set --match-set bad src -j DROP'], 'unsure'],
    [
      'evaluates a return with an unsupported match',
      ['-m limit --limit 1/sec -j RETURN', '-j DROP'],
      'unsure',
    ],
    [
      'evaluates a rule that drops only some pings',
      ['-m statistic --mode random --probability 0.5 -j DROP'],
      'unsure',
    ],
    ['ignores irrelevant rules', ['-o br-+ -m set --match-set bad src -j DROP'], 'pass'],
    ['terminates on a loop of jumps', ['-j OTHER'], 'unsure'],
  ])('%s', (_, rules, word) => {
    const lines = rules.map((rule) => `-A OTHER ${rule}`);
    const quote = word === 'pass' ? '' : `: iptables -t filter ${lines.at(-1)}`;
    expect(verdict(filter('ACCEPT', '-A FORWARD -j OTHER', ...lines))).toBe(word + quote);
  });

  test('applies Docker’s drop in the raw table before the accept in the filter table', () => {
    const raw = '*raw\n:PREROUTING ACCEPT [0:0]\n-A PREROUTING -d 10.5.2.2/32 ! -i docker1 -j DROP\nCOMMIT\n';
    const saved = raw + filter('DROP', '-A FORWARD -j ACCEPT');
    expect(verdict(saved)).toMatch(/^drop: iptables -t raw -A PREROUTING/);
    expect(verdict(saved, '', { dst: toIp('10.5.2.3') })).toBe('pass');
  });

  test('evaluates encapsulated tunnel packets', () => {
    const saved = '*filter\n:INPUT DROP [0:0]\n-A INPUT -p udp -m udp --dport 8472 -j ACCEPT\nCOMMIT\n';
    const frame = { protocol: 'udp', port: 8472, in: 'eth0', out: null } as const;
    expect(verdict(saved, '', frame, ['input'])).toBe('pass');
    expect(verdict(saved, '', { ...frame, port: 8473 }, ['input'])).toBe(
      'drop: iptables -t filter -P INPUT DROP',
    );
  });
});

describe('the nftables rule evaluator', () => {
  const table = (...rules: readonly string[]): string =>
    `table inet other {\n\tchain others {\n\t\ttype filter hook forward priority filter; policy accept;\n${rules.map((each) => `\t\t${each}\n`).join('')}\t}\n\tchain deep {\n\t\tdrop\n\t}\n}\n`;

  test.each([
    [
      'evaluates a drop rule',
      ['ip daddr 10.5.2.0/24 counter packets 3 bytes 9 drop'],
      /^drop: nft inet other: ip daddr/,
    ],
    [
      'evaluates a set match',
      ['iifname { "docker0", "br-x" } oifname != "docker0" ip saddr { 10.5.0.0/16, 10.6.0.1 } drop'],
      /^drop/,
    ],
    ['evaluates a match on a set that is not listed', ['ip saddr @bad drop'], /^unsure/],
    ['evaluates a jump', ['ct state established,related accept', 'jump deep'], /^drop: nft inet other: drop/],
    [
      'evaluates a negated match on another protocol',
      ['tcp dport != 80 drop', 'udp dport != 53 drop'],
      /^pass$/,
    ],
    [
      'evaluates a connection state match',
      [
        'ct state vmap { established : accept }',
        'ct state new ip daddr 10.5.2.2 reject with icmp type host-unreachable',
      ],
      /^(drop|unsure)/,
    ],
    ['evaluates an echo request match', ['icmp type echo-request drop'], /^drop/],
    [
      'evaluates a match on another address',
      ['ip6 daddr fd00::/8 drop', 'ip daddr 10.6.0.0/16 drop'],
      /^pass$/,
    ],
    [
      'does not mistake a comment that says drop for a verdict',
      ['counter accept comment "never drop"'],
      /^pass$/,
    ],
    ['evaluates an unsupported expression', ['meta hour "08:00"-"18:00" drop'], /^unsure/],
  ])('%s', (_, rules, expected) => {
    expect(verdict('', table(...rules))).toMatch(expected);
  });

  const asIptables = (text: string): string =>
    text.replace('inet other', 'ip filter').replace('chain others', 'chain FORWARD');

  test("skips tsflannel's own table, and leaves iptables-managed tables to the iptables evaluator", () => {
    expect(verdict('', table('drop').replace('inet other', 'ip tsflannel'))).toBe('pass');
    expect(verdict('*filter\n:FORWARD ACCEPT [0:0]\n', asIptables(table('drop')))).toBe('pass');
  });

  test('evaluates a table of iptables that iptables-save has not listed', () => {
    expect(verdict('', asIptables(table('drop')))).toBe('drop: nft ip filter: drop');
  });
});

describe('the evaluation of port rules', () => {
  const syn = { protocol: 'tcp', port: 5432 } as const;
  const input = (...rules: readonly string[]): string =>
    `table inet host {\n\tchain in {\n\t\ttype filter hook input priority filter; policy drop;\n${rules.map((each) => `\t\t${each}\n`).join('')}\t}\n}\n`;

  test.each([
    ['-p tcp -m tcp --dport 5432', 'drop'],
    ['-p udp -m udp --dport 5432', 'pass'],
    ['-p tcp -m tcp --dport 5000:6000', 'drop'],
    ['-p tcp -m multiport --dports 80,5400:5431', 'pass'],
    ['-p tcp -m multiport ! --dports 80,443', 'drop'],
    ['-p tcp -m tcp --sport 1024:65535', 'unsure'],
    ['-m addrtype --dst-type LOCAL', 'pass'],
  ])('an iptables drop with %s gives a forwarded SYN the verdict %s', (match, word) => {
    expect(verdict(filter('ACCEPT', `-A FORWARD ${match} -j DROP`), '', syn).split(':')[0]).toBe(word);
  });

  test.each<[string, Partial<Packet>, string]>([
    ['tcp dport { 22, 5000-6000 } accept', syn, 'pass'],
    ['udp dport 5432 accept', syn, 'drop'],
    ['tcp sport 5432 accept', { ...syn, port: 40_000, sourcePort: 5432 }, 'pass'],
    ['iif "lo" accept', syn, 'drop'],
    ['ct state vmap { invalid : drop, established : accept }', syn, 'drop'],
    ['ct state vmap { invalid : drop, established : accept }', { ...syn, state: 'established' }, 'pass'],
    ['ip6 saddr != fd00::/8 accept', syn, 'drop'],
  ])('an nftables drop policy after "%s" gives %o the verdict %s', (rule, more, word) => {
    expect(verdict('', input(rule), more, ['input']).split(':')[0]).toBe(word);
  });

  test('an IPv6 tunnel is evaluated against the ip6 tables, not the ip tables', () => {
    const frame = { src: toIp('fd00::1'), dst: toIp('fd00::2'), protocol: 'udp', port: 8472 } as const;
    expect(verdict('', input().replace('inet', 'ip6'), frame, ['input'])).toMatch(/^drop/);
    expect(verdict('', input().replace('inet', 'ip'), frame, ['input'])).toBe('pass');
  });
});
