/** Rules of other programs as nft and iptables-save print them, and the problems that are reported for them. */

import { describe, expect, test } from 'vitest';
import { foreignDrops } from '../../../../../src/dataplane/firewall/inspection/foreign-drop.ts';
import type { FirewallConfig, FirewallEngine } from '../../../../../src/dataplane/firewall/rules/config.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { parseTables } from '../../../../../src/linux/firewall/iptables/iptables-text.ts';
import { hex, MARKS } from '../../../../../src/linux/firewall/marks.ts';
import { parseNftRuleset } from '../../../../../src/linux/firewall/nft/nft-chains.ts';
import { firewallConfig, firewallFamily } from '../../../../support/samples/firewall-config.ts';

/** The ruleset of firewalld 1.3 with docker0 in the zone `docker`; `policies` are the rules that its policies add. */
const firewalld = (...policies: readonly string[]): string => `table inet firewalld {
	chain filter_FORWARD {
		type filter hook forward priority filter + 10; policy accept;
		ct state { established, related } accept
		ct status dnat accept
		iifname "lo" accept
		ct state invalid drop
		ip6 daddr { ::/96, ::ffff:0.0.0.0/96 } reject with icmpv6 addr-unreachable
		jump filter_FORWARD_ZONES
		reject with icmpx admin-prohibited
	}
	chain filter_FORWARD_POLICIES_pre {
		${policies.join('\n\t\t')}
	}
	chain filter_FORWARD_ZONES {
		iifname "docker0" goto filter_FWD_docker
		iifname "tsfl-0000000006" goto filter_FWD_docker
		goto filter_FWD_public
	}
	chain filter_FWD_public {
		jump filter_FORWARD_POLICIES_pre
		reject with icmpx admin-prohibited
	}
	chain filter_FWD_docker {
		jump filter_FORWARD_POLICIES_pre
		accept
	}
	chain filter_FWD_policy_${policies.length > 0 ? 'tsflannel' : 'unused'} {
		accept
	}
}`;
const own = (policy: string, ...rules: readonly string[]): string =>
  `table inet filter {\n\tchain forward {\n\t\ttype filter hook forward priority filter; policy ${policy};\n${rules.map((rule) => `\t\t${rule}\n`).join('')}\t}\n}`;
const iptables = (policy: string): string => `*filter\n:FORWARD ${policy} [0:0]\nCOMMIT\n`;
const accepted = `${iptables('DROP').slice(0, -7)}-A FORWARD -s 10.5.0.0/16 -d 10.5.0.0/16 -j ACCEPT\nCOMMIT\n`;

const nftables: FirewallEngine = { version: '29.7.2', firewallBackend: 'nftables', networks: [] };

function problem(nft: string, saved: string, more: Partial<FirewallConfig> = {}): string | null {
  const rules = { iptables: [parseTables(saved)], nftables: parseNftRuleset(nft) };
  const family = firewallFamily({ bridge: 'docker0' });
  const peers = [{ subnet: toCidr('10.5.2.0/24'), iface: 'eth0', mac: null }];
  const [found] = foreignDrops(rules, firewallConfig({ peers, ...more }), family);
  return found === undefined ? null : `${found.text} ${found.fix}`;
}

test.each([
  ['nothing', '', '', null],
  [
    'firewalld',
    firewalld(),
    '',
    /^firewalld rejects .* 10\.5\.1\.0\/24\. Run "firewall-cmd .*--new-policy=tsflannel"/,
  ],
  [
    "firewalld with tsflannel's policy",
    firewalld('oifname "docker0" jump filter_FWD_policy_tsflannel'),
    '',
    null,
  ],
  [
    'a drop policy in a separate table',
    own('drop'),
    '',
    /\(nft inet filter: chain forward policy drop\) .* 10\.5\.1\.0\/24\. Rem/,
  ],
  ['a table that accepts the container network', own('drop', 'ip daddr 10.5.0.0/16 accept'), '', null],
  ['a rule for outgoing packets', own('accept', 'iifname "docker0" drop'), '', /iifname "docker0" drop/],
  ['a rule against replies', own('drop', 'ct state new accept'), '', /policy drop/],
  ['a stateful table', own('drop', 'ct state established accept', 'ct state new accept'), '', null],
  ['a rule after routing', own('drop').replaceAll('forward', 'postrouting'), '', /postrouting policy drop/],
  ['a table with an unsupported rule', own('drop', 'ip daddr @ours accept'), '', null],
  ['a policy in the other iptables variant', '', iptables('DROP'), /\(iptables -t filter -P FORWARD DROP\)/],
])('the check for foreign rules that drop traffic from other hosts: %s', (_, nft, saved, expected) => {
  if (expected === null) expect(problem(nft, saved)).toBeNull();
  else expect(problem(nft, saved)).toMatch(expected);
});

test('a drop counts on each path in use and for each peer, but not on a spare path', () => {
  const source = (third: number, iface: string) => ({
    subnet: toCidr(`10.5.${third}.0/24`),
    iface,
    mac: null,
  });
  const peers = [2, 3, 4].flatMap((third) => [source(third, 'eth0'), source(third, 'flannel.1')]);
  const againstTunnel = own('accept', 'oifname "flannel.1" drop');
  const tunnelledNeighbours = [toCidr('10.5.3.0/24')];

  expect(problem(againstTunnel, '', { peers })).toBeNull();
  expect(problem(againstTunnel, '', { peers, tunnelledNeighbours })).toContain('flannel.1');
  expect(problem(againstTunnel, '', { peers: [...peers, source(5, 'flannel.1')] })).toContain('flannel.1');
  expect(problem(own('accept', 'ip saddr 10.5.4.0/24 drop'), '', { peers })).toContain('10.5.4.0/24');
  expect(problem(own('accept', 'ip saddr 10.5.4.2 drop'), '', { peers })).toBeNull();
});

describe('deliberate rules', () => {
  const [B, C] = ['10.5.2.0/24', '10.5.3.0/24'];
  const PINGS = 'ip protocol icmp drop';
  const WEB_ONLY = [`ip saddr ${B} tcp dport 80 accept`, `ip saddr ${B} drop`];
  const ALL_TCP = 'ip protocol tcp accept';
  const OUTGOING_TCP = ['ct state established accept', `iifname "docker0" ${ALL_TCP}`];
  const tcpWith = (range: string): readonly string[] =>
    ['saddr', 'daddr'].map((end) => `ip ${end} ${range} ${ALL_TCP}`);
  const WARNING = 'warning forwarding-limited';
  const ERROR = 'error forwarding-blocked';

  function codes(nft: string, subnets: readonly string[]): readonly string[] {
    const peers = subnets.map((subnet) => ({ subnet: toCidr(subnet), iface: 'eth0', mac: null }));
    const family = firewallFamily({ bridge: 'docker0', allowedSources: [toCidr('192.168.1.0/24')] });
    const rules = { iptables: [], nftables: parseNftRuleset(nft) };
    return foreignDrops(rules, firewallConfig({ peers }), family).map(
      ({ severity, code }) => `${severity} ${code}`,
    );
  }

  test.each([
    ['a drop of ICMP', own('accept', PINGS), [B]],
    ['a drop of echo requests', own('accept', 'icmp type echo-request reject'), [B]],
    ['a policy behind accepts for all of TCP and UDP', own('drop', 'meta l4proto { tcp, udp } accept'), [B]],
    ['a drop of ICMP beside drops of ports', own('accept', PINGS, 'tcp dport 1-1023 drop'), [B]],
    ['an only peer that reaches one port', own('accept', ...WEB_ONLY), [B]],
    ['an only peer that cannot connect, but respond', own('accept', `ip saddr ${B} ct state new drop`), [B]],
    ['a first peer that is cut off', own('accept', `ip saddr ${B} drop`), [B, C]],
    ['a later peer that is cut off', own('accept', `ip daddr ${C} drop`), [B, C]],
    ['two of three peers in one range', own('accept', 'ip saddr 10.5.2.0/23 drop'), [B, C, '10.5.9.0/24']],
    [
      "a chain for one peer's subnet",
      own('accept', `ip saddr ${B} jump b`).replace(/}$/, 'chain b {\ntcp dport 80 accept\ndrop\n}\n}'),
      [B],
    ],
  ])('%s is only a warning', (_, nft, peers) => {
    expect(codes(nft, peers)).toEqual([WARNING]);
  });

  test.each([
    ['a policy beside an accept for a port', own('drop', 'tcp dport 80 accept'), [B]],
    [
      'a policy beside sets of TCP and UDP ports',
      own('drop', 'tcp dport @a accept', 'udp dport @b accept'),
      [B],
    ],
    ['a policy beside an accept for TCP in one direction', own('drop', ...OUTGOING_TCP), [B]],
    ['a policy beside an accept for TCP with one peer', own('drop', ...tcpWith(B)), [B, C]],
    ['a policy beside an accept for TCP with one container', own('drop', ...tcpWith('10.5.1.2')), [B]],
    ['a policy beside an accept for all but one port', own('drop', 'tcp dport 25 drop', ALL_TCP), [B]],
    ['a policy beside a blocklist and an accept for TCP', own('drop', 'ip saddr @bad drop', ALL_TCP), [B]],
    ["firewalld's final reject behind an accept for TCP", firewalld(ALL_TCP), [B]],
    ['a last rule beside an accept for one peer', own('accept', `ip saddr ${B} accept`, 'drop'), [B, C]],
    ['a drop on the bridge', own('accept', 'tcp dport 80 accept', 'oifname "docker0" drop'), [B]],
    ['a drop of the whole network', own('accept', 'tcp dport 80 accept', 'ip saddr 10.5.0.0/16 drop'), [B]],
    ['an only peer that is cut off', own('accept', `ip saddr ${B} drop`), [B]],
    ['a range that cuts off all peers', own('accept', 'ip saddr 10.5.2.0/23 drop'), [B, C]],
    ["firewalld's zone for a peer", firewalld().replace('goto filter_FWD_public', `ip saddr ${B} $&`), [B]],
  ])('%s is an error', (_, nft, peers) => {
    expect(codes(nft, peers)).toEqual([ERROR]);
  });

  test.each([
    ['the policy of its chain', own('drop', PINGS)],
    ['a policy beside sets of ports', own('drop', PINGS, 'tcp dport @a accept', 'udp dport @b accept')],
    ['a drop in a later table', `${own('accept', PINGS)}\n${own('drop').replace('inet filter', 'ip late')}`],
    ['a policy behind drops of ports', own('drop', PINGS, 'tcp dport != 22 drop', 'udp dport != 53 drop')],
    ['a drop for all other peers', own('accept', ...WEB_ONLY, 'iifname "eth0" drop')],
    ['a drop behind a range of peers', own('accept', 'ip saddr 10.5.2.0/23 drop', 'oifname "docker0" drop')],
  ])('a warning does not hide %s', (_, nft) => {
    expect(codes(nft, [B, C, '10.5.9.0/24'])[0]).toBe(ERROR);
  });

  const ESTABLISHED = 'ct state established accept';
  const ICMP = 'ip protocol icmp accept';
  const TCP_AND_UDP = 'meta l4proto { tcp, udp }';
  const MANY = Array.from({ length: 250 }, (_, index) => `10.5.${index + 2}.0/24`);

  test.each([
    ['a policy', own('drop', ESTABLISHED, ICMP), [B]],
    ['drops of TCP and UDP', own('accept', `${TCP_AND_UDP} drop`), [B]],
    ['a port whose replies are dropped', own('drop', ICMP, 'tcp dport 80 accept'), [B]],
    [
      'drops that cover all ports',
      own('accept', 'tcp dport != 22 drop', 'tcp dport 22 drop', 'ip protocol udp drop'),
      [B],
    ],
    ['a drop for each peer', own('accept', ICMP, `ip saddr ${B} drop`, `ip daddr ${C} drop`), [B, C]],
    [
      'a policy in a large cluster',
      own('drop', ICMP, 'ip saddr 10.5.1.0/24 accept'),
      ['10.5.0.0/24', ...MANY],
    ],
  ])('where only pings pass, %s is an error', (_, nft, peers) => {
    expect(codes(nft, peers)).toEqual([ERROR]);
  });

  test.each([
    ['all protocols from a named set', 'ip saddr @trusted ip protocol { tcp, udp, icmp } accept', []],
    ['one port', 'tcp dport 5432 accept', [ICMP]],
    ['all of UDP', 'ip protocol udp accept', [ICMP]],
    [
      'all of UDP, beside limited pings',
      'ip protocol udp accept',
      ['ip protocol icmp limit rate 5/second accept'],
    ],
    ['outgoing connections', 'iifname "docker0" accept', [ICMP]],
    ['one container of this host', 'ip daddr 10.5.1.77 accept', [ICMP]],
    ['one container of the last peer', 'ip saddr 10.5.251.77 accept', [ICMP]],
    ['a range of peers', 'ip saddr 10.5.200.0-10.5.201.255 accept', [ICMP]],
  ])('a policy behind accepts for pings and for %s is not reported', (_, accept, pings) => {
    expect(codes(own('drop', ESTABLISHED, ...pings, accept), MANY)).toEqual([]);
  });

  test('a policy behind an accept for TCP and UDP from a named set is no error, although pings are dropped', () => {
    expect(codes(own('drop', ESTABLISHED, `ip saddr @trusted ${TCP_AND_UDP} accept`), [B])).toEqual([]);
  });

  test.each([
    ['all but a set of ports are accepted', [`${TCP_AND_UDP} th dport != @closed accept`]],
    ['only a set of ports returns to the policy', ['udp dport @closed return', 'accept']],
  ])('a drop of pings is no error if %s', (_, rules) => {
    expect(codes(own('drop', ESTABLISHED, PINGS, ...rules), [B])).toEqual([WARNING]);
  });

  const UNTRACKED = 'ct state established,untracked accept';
  const raw = (rule: string): string =>
    `table ip raw-rules {\n\tchain pre {\n\t\ttype filter hook prerouting priority raw; policy accept;\n\t\t${rule}\n\t}\n}\n`;

  test.each([
    ['the network', 'ip daddr 10.5.0.0/16 notrack', [UNTRACKED], []],
    ['the network, beside accepted pings', 'ip daddr 10.5.0.0/16 counter notrack', [UNTRACKED, ICMP], []],
    ['one port', 'udp dport 53 notrack', [UNTRACKED, ICMP], []],
    ['other addresses', 'ip daddr 192.168.0.0/16 notrack', [UNTRACKED, ICMP], [ERROR]],
    ['the network, without an accept', 'ip daddr 10.5.0.0/16 notrack', [ESTABLISHED, ICMP], [ERROR]],
  ])('a policy is no error where untracked packets pass: notrack for %s', (_, rule, accepts, expected) => {
    expect(codes(raw(rule) + own('drop', ...accepts), [B])).toEqual(expected);
  });

  test.each(['NOTRACK', 'CT --notrack'])("iptables' %s makes packets untracked too", (target) => {
    const saved = `*raw\n:PREROUTING ACCEPT [0:0]\n-A PREROUTING -d 10.5.0.0/16 -j ${target}\nCOMMIT\n`;
    expect(problem(own('drop', UNTRACKED, ICMP), saved)).toBeNull();
  });

  test.each([
    ['a policy behind an accept for all of TCP', own('drop', ALL_TCP), [B, C]],
    ['a policy behind an accept for all TCP ports', own('drop', 'tcp dport 1-65535 accept'), [B]],
    [
      'a last rule behind accepts for TCP with each peer',
      own('accept', ...tcpWith(B), ...tcpWith(C), 'drop'),
      [B, C],
    ],
  ])('%s is no error', (_, nft, peers) => {
    expect(codes(nft, peers)).toEqual(['warning allowed-source-blocked', WARNING]);
  });

  test('a chain that passes all of TCP does not hide another one that blocks a direction', () => {
    const oneWay = own('accept', 'oifname "docker0" ct state new drop').replace('inet filter', 'ip late');
    expect(codes(`${own('drop', ALL_TCP)}\n${oneWay}`, [B])).toEqual([ERROR, WARNING]);
  });

  test('a rule for an only peer does not hide the policy behind it', () => {
    const outbound = ['ct state established accept', 'iifname "docker0" accept'];
    expect(codes(own('drop', ...outbound, `ip saddr ${B} drop`), [B])[0]).toBe(ERROR);
  });

  test('a warning does not hide the drop of an allowed source', () => {
    expect(codes(own('accept', PINGS, 'ip saddr 192.168.0.0/16 drop'), [B])).toEqual([
      'warning allowed-source-blocked',
      WARNING,
    ]);
  });

  test('a rule for the first container of a subnet is not reported, and hides no wider drop', () => {
    const single = ['ip daddr 10.5.1.2 drop', 'ip saddr 10.5.2.2 drop'];
    expect(codes(own('accept', ...single), [B])).not.toContain(ERROR);
    expect(codes(own('accept', ...single, 'oifname "docker0" drop'), [B])).toEqual([ERROR]);
  });
});

test('no foreign drop rule is reported if there are no other hosts or no containers', () => {
  expect(problem(firewalld(), '', { peers: [] })).toBeNull();
});

test("a DROP policy left by Docker's switch to nftables is reported, but an administrator’s with iptables is not", () => {
  expect(problem('', accepted)).toBeNull();
  expect(problem('', accepted, { engine: { ...nftables, firewallBackend: 'iptables' } })).toBeNull();
  expect(problem('', accepted, { engine: nftables })).toMatch(
    /^The FORWARD policy DROP .* "iptables -P FORWARD ACCEPT"/,
  );
});

test('a rule that drops an allowed source is reported, unless it depends on the interface', () => {
  const family = firewallFamily({ bridge: 'docker0', allowedSources: [toCidr('192.168.1.0/24')] });
  const codeOf = (rule: string) =>
    foreignDrops(
      { iptables: [], nftables: parseNftRuleset(own('accept', rule)) },
      firewallConfig(),
      family,
    )[0]?.code;
  const rules = ['ip saddr 192.168.0.0/16 drop', 'ip saddr 192.168.2.0/24 drop', 'iifname "eth1" drop'];
  expect(rules.map(codeOf)).toEqual(['allowed-source-blocked', undefined, undefined]);
});

describe('with named networks', () => {
  const local = [6, 7].map((n) => ({
    bridge: `tsfl-000000000${n}`,
    range: toCidr(`10.${n}.0.0/16`),
    slice: toCidr(`10.${n}.1.0/24`),
    internal: n === 7,
  }));
  const peer = { subnet: toCidr('10.5.2.0/24'), iface: 'eth0', mac: null };
  const SHARED = 'ip saddr 10.5.0.0/16 ip daddr 10.5.0.0/16 accept';

  function problems(nft: string, { bridges = local, saved = '', hasShared = true } = {}): readonly string[] {
    const named = { local, holders: [{ ...peer, slot: 2 }], clamps: [] };
    const family = firewallFamily({ named, ...(hasShared && { bridge: 'docker0' }) });
    const networks = bridges.map(({ bridge, range }) => ({ device: bridge, subnets: [range], options: {} }));
    const config = firewallConfig({ peers: [peer], engine: { ...nftables, networks } });
    const rules = { iptables: [parseTables(saved)], nftables: parseNftRuleset(nft) };
    return foreignDrops(rules, config, family).map(({ text, fix }) => `${text} ${fix}`);
  }

  test.each<[string, string, readonly RegExp[]]>([
    [
      'one rule is reported once, with all ranges',
      own('drop'),
      [/to 10.5.0.0\/16, 10.6.0.0\/16, 10.7.0.0\/16 before/],
    ],
    [
      'accepting the shared network is not enough',
      own('drop', SHARED),
      [/policy drop.* in 10.6.0.0\/16, 10.7.0.0\/16\./],
    ],
    [
      'accepting one direction is not enough',
      own('drop', SHARED, 'oifname "tsfl-*" accept'),
      [/policy drop/],
    ],
    [
      'the advice ends the problem',
      own('drop', SHARED, 'iifname "tsfl-*" accept', 'oifname "tsfl-*" accept'),
      [],
    ],
    [
      'each rule is reported with its own network',
      own('accept', 'ip daddr 10.6.0.0/16 drop', 'oifname "tsfl-0000000007" reject'),
      [/daddr.* in 10.6.0.0\/16\./, /reject.* in 10.7.0.0\/16\./],
    ],
    [
      "firewalld's advice adds the bridge of an internal network to Docker's zone",
      firewalld('oifname "docker0" jump filter_FWD_policy_tsflannel'),
      [/Run "firewall-cmd --permanent --zone=docker --add-interface=tsfl-0000000007" and/],
    ],
  ])('%s', (_, nft, expected) => {
    expect(problems(nft)).toEqual(expected.map((pattern) => expect.stringMatching(pattern)));
  });

  test('a network without a bridge is not checked', () => {
    expect(problems(own('drop', SHARED), { bridges: [] })).toEqual([]);
  });

  test("tsflannel's accept by mark counts, and a leftover policy is found without a shared bridge", () => {
    const mark = hex(MARKS.sameNetwork.value);
    const saved = `*filter\n:FORWARD DROP [0:0]\n-A FORWARD -m mark --mark ${mark}/${mark} -s 10.6.0.0/15 -d 10.6.0.0/15 -j ACCEPT\nCOMMIT\n`;
    expect(problems('', { saved, hasShared: false })).toEqual([
      expect.stringMatching(/^The FORWARD policy DROP/),
    ]);
  });
});

describe("firewalld, for a bridge outside Docker's zone", () => {
  const WITHIN = 'ip daddr 10.5.0.0/16 ip saddr 10.5.0.0/16 accept';
  const MEMBER = 'ip daddr 10.5.0.0/16 ip saddr 10.0.0.12 accept';
  const CHAIN = 'filter_FWD_policy_tsflannel-ranges_allow';
  const withoutDocker = firewalld().replaceAll('_docker', '_work');
  const withPolicy = (accepts: readonly string[], earlier = 'counter'): string =>
    firewalld(earlier, `jump ${CHAIN}`).replace(
      /}$/,
      `chain ${CHAIN} {\nip saddr 10.5.1.0/24 accept\n${accepts.join('\n')}\n}\n}`,
    );

  function problems(nft: string, bridge = 'tsfl0') {
    const family = firewallFamily({ bridge, directSenders: [toIp('10.0.0.12')] });
    const peers = [{ subnet: toCidr('10.5.2.0/24'), iface: 'eth0', mac: null }];
    const config = firewallConfig({ peers, families: [family] });
    return foreignDrops({ iptables: [], nftables: parseNftRuleset(nft) }, config, family);
  }

  test('gets a policy for the network and the hosts on the LAN, which needs no zone', () => {
    const fix = problems(withoutDocker)[0]?.fix;
    expect(fix).toContain('--new-policy=tsflannel-ranges');
    expect(fix).not.toContain('--zone');
    expect(fix?.match(/source [^']*/g)).toEqual([
      'source address=10.5.0.0/16 destination address=10.5.0.0/16 accept',
      'source address=10.5.1.0/24 accept',
      'source address=10.0.0.12/32 destination address=10.5.0.0/16 accept',
    ]);
  });

  test('also lets pods out, even where Docker has its zone', () => {
    expect(problems(firewalld(), 'cni0')[0]?.fix).toMatch(
      /source address=10.5.1.0\/24 accept.*recreate the pods/,
    );
  });

  test('gets only the rule for a later host, without a reload', () => {
    const [found] = problems(withPolicy([WITHIN]));
    expect(found).toMatchObject({
      code: 'firewalld-policy-outdated',
      text: expect.stringContaining('only if it runs without --ip-masq'),
      fix: expect.stringContaining('10.0.0.12'),
    });
    expect(found?.fix).not.toMatch(/--new-policy|--reload|source address=10.5/);
  });

  test.each([
    ['its own rule', withPolicy([WITHIN, MEMBER])],
    ['a rule for its LAN', withPolicy([WITHIN, MEMBER.replace('10.0.0.12', '10.0.0.0/24')])],
    ['another policy', withPolicy([WITHIN], MEMBER)],
  ])('has no problem once that host is permitted by %s', (_, nft) => {
    expect(problems(nft)).toEqual([]);
  });

  test('gets the rules between the network and former subnets while its bridge is on a draining subnet', () => {
    const { bridge: _, ...family } = firewallFamily({ draining: [toCidr('10.4.1.0/24')] });
    const peers = [{ subnet: toCidr('10.4.7.0/24'), iface: 'eth0', mac: null }];
    const nft = withPolicy([WITHIN, WITHIN.replaceAll('10.5', '10.4'), 'ip saddr 10.4.1.0/24 accept']);
    const config = firewallConfig({ peers, families: [family] });
    const [found] = foreignDrops({ iptables: [], nftables: parseNftRuleset(nft) }, config, family);
    expect([...new Set(found?.fix?.match(/source [^']*/g))]).toEqual([
      'source address=10.4.7.0/24 destination address=10.5.0.0/16 accept',
      'source address=10.5.0.0/16 destination address=10.4.1.0/24 accept',
    ]);
  });

  test('does not get the same commands again if an earlier policy rejects the packets', () => {
    expect(problems(withPolicy([WITHIN, MEMBER], 'reject'))[0]?.fix).toContain('look for an earlier policy');
  });
});
