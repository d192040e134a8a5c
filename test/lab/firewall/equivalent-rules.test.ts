/** Equivalent rules of iptables and nft get equal verdicts, in the spelling in which each Debian release's tools list them. */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { rangeText } from '../../../src/config/ports.ts';
import { evaluatePacket, type Ruleset } from '../../../src/dataplane/firewall/inspection/evaluator.ts';
import type { Packet } from '../../../src/dataplane/firewall/inspection/packet-match.ts';
import { ipFamily, toIp } from '../../../src/lib/net/ip.ts';
import { IPTABLES } from '../../../src/linux/firewall/iptables/iptables-text.ts';
import { natPorts } from '../../../src/services/ports/nat-ports.ts';
import { DEBIAN_RELEASES, writeTools } from '../../support/lab/firewall-tools.ts';
import { runTool } from '../../support/lab/lab-firewall.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { parseRuleset } from '../../support/samples/parse-ruleset.ts';

const OWN = toIp('203.0.113.10');
const IPV6 = { src: toIp('fd00:1::2'), dst: toIp('fd00:2::2') };
const syn: Packet = {
  src: toIp('10.5.1.2'),
  dst: toIp('10.5.2.2'),
  in: 'docker0',
  out: 'eth0',
  protocol: 'tcp',
  port: 80,
  state: 'new',
};
const PACKETS: Readonly<Record<string, Packet>> = {
  syn,
  reply: {
    ...syn,
    src: syn.dst,
    dst: syn.src,
    in: 'eth0',
    out: 'docker0',
    port: 40_000,
    sourcePort: 80,
    state: 'established',
  },
  dnat: { ...syn, originalDst: OWN },
  ping: { ...syn, protocol: 'icmp', port: null, mark: 0x100 },
  syn6: { ...syn, ...IPV6 },
  ping6: { ...syn, ...IPV6, protocol: 'icmpv6', port: null },
};

/** Semicolons separate rules. `-4` and `-6` restrict a rule of iptables to one address family. */
type Row = readonly [iptables: string, nft: string, expected: string];

/** Expected are the packets that are dropped, with a question mark where that is not certain. */
const FILTERS: readonly Row[] = [
  ['-m conntrack --ctstate DNAT -j DROP', 'ct status dnat drop', 'dnat'],
  ['-m conntrack ! --ctstate DNAT -j DROP', 'ct status ! dnat drop', 'syn reply ping syn6 ping6'],
  ['-m conntrack --ctstate SNAT,DNAT -j DROP', 'ct status snat,dnat drop', 'dnat'],
  ['-m state --state ESTABLISHED,RELATED -j DROP', 'ct state { established, related } drop', 'reply'],
  ['-m conntrack ! --ctstate NEW -j DROP', 'ct state != new drop', 'reply'],
  ['-m conntrack ! --ctstate NEW,RELATED -j DROP', 'ct state ! new,related drop', 'reply'],
  ['-4 -m conntrack --ctorigdst 203.0.113.10 -j DROP', 'ct original ip daddr 203.0.113.10 drop', 'dnat'],
  ['-6 -p tcp -j DROP', 'ip6 nexthdr tcp drop', 'syn6'],
  ['-4 ! -p tcp -j DROP', 'ip protocol != tcp drop', 'ping'],
  ['-6 -j DROP', 'meta nfproto ipv6 drop', 'syn6 ping6'],
  ['-6 -m hl --hl-eq 1 -j DROP', 'ip6 hoplimit 1 drop', 'syn6? ping6?'],
  ['-6 ! -s fe80::/10 -j DROP', 'ip6 saddr != fe80::/10 drop', 'syn6 ping6'],
  ['-4 -s 10.5.2.0/24,10.9.0.1 -j DROP', 'ip saddr { 10.5.2.0/24, 10.9.0.1 } drop', 'reply'],
  ['-4 -m iprange --dst-range 10.5.1.1-10.5.1.9 -j DROP', 'ip daddr 10.5.1.1-10.5.1.9 drop', 'reply'],
  [
    '-4 -s 10.0.0.2/255.0.0.255 -j DROP',
    'ip saddr & 255.0.0.255 == 10.0.0.2 drop',
    'syn? reply? dnat? ping?',
  ],
  ['-i eth+ ! -o eth0 -j DROP', 'iifname "eth*" oifname != "eth0" drop', 'reply'],
  ['-p tcp ! --dport 80 -j DROP', 'tcp dport != 80 drop', 'reply'],
  ['-p tcp --dport 1024: -j DROP', 'tcp dport >= 1024 drop', 'reply'],
  ['-p tcp --dport :79 -j DROP', 'tcp dport < 80 drop', ''],
  ['-p tcp -m multiport --dports 22,70:90 -j DROP', 'tcp dport { 22, 70-90 } drop', 'syn dnat syn6'],
  ['-p tcp --dport 80 -j DROP', 'meta l4proto { tcp, udp } th dport 80 drop', 'syn dnat syn6'],
  ['-p tcp --sport 80 -j DROP', 'tcp sport 80 drop', 'syn? reply dnat? syn6?'],
  ['-p sctp -j DROP', 'sctp dport 0-65535 drop', ''],
  ['-p tcp --syn --dport 22 -j DROP', 'tcp flags syn / fin,syn,rst,ack tcp dport 22 drop', ''],
  ['-4 -p icmp --icmp-type echo-request -j DROP', 'icmp type echo-request drop', 'ping'],
  ['-4 -p icmp ! --icmp-type redirect -j DROP', 'icmp type != redirect drop', 'ping'],
  ['-6 -p icmpv6 --icmpv6-type echo-request -j DROP', 'icmpv6 type echo-request drop', 'ping6'],
  ['-m addrtype --dst-type LOCAL,MULTICAST -j DROP', 'fib daddr type { local, multicast } drop', ''],
  [
    '-4 -m mark --mark 0x100/0x100 -j DROP',
    'meta nfproto ipv4 meta mark & 0x100 == 0x100 drop',
    'syn? reply? dnat? ping',
  ],
  [
    '-4 -p icmp -m connmark --mark 0x100/0x100 -j DROP',
    'ip protocol icmp ct mark & 0x100 == 0x100 drop',
    'ping?',
  ],
  ['-m limit --limit 1/s -i eth0 -j DROP', 'limit rate 1/second iifname "eth0" drop', 'reply?'],
  [
    '-i eth0 -m comment --comment "-j ACCEPT" -j DROP',
    'iifname "eth0" counter log drop comment "accept"',
    'reply',
  ],
  ['-6 -j REJECT', 'meta nfproto ipv6 reject with icmpv6 admin-prohibited', 'syn6 ping6'],
  ['-6 -j REJECT', 'meta nfproto ipv6 reject', 'syn6 ping6'],
  ['-6 -j DROP', 'meta protocol ip6 drop', 'syn6 ping6'],
  ['-i docker0 -j empty; ! -i docker0 -j DROP', 'iifname vmap { "docker0" : jump empty, * : drop }', 'reply'],
  [
    '-p tcp --dport 80 -j DROP; -p udp --dport 53 -j DROP',
    'meta l4proto . th dport { tcp . 80, udp . 53 } drop',
    'syn dnat syn6',
  ],
  ['-4 -j REJECT', 'reject with icmp port-unreachable', 'syn reply dnat ping'],
  ['-p tcp -j REJECT --reject-with tcp-reset', 'reject with tcp reset', 'syn reply dnat syn6'],
  ['-i docker0 -j ACCEPT; -i eth0 -j DROP', 'iifname vmap { "docker0" : accept, "eth0" : drop }', 'reply'],
  [
    '-m limit --limit 1/s -g empty; -i eth0 -j DROP',
    'limit rate 1/second goto empty; iifname "eth0" drop',
    'reply?',
  ],
  [
    '-m limit --limit 1/s -j empty; -i eth0 -j DROP',
    'limit rate 1/second jump empty; iifname "eth0" drop',
    'reply',
  ],
];

/** The conditions of a DNAT rule. Expected are its ports, in brackets if external clients do not meet the rule. */
const FORWARDS: readonly Row[] = [
  ['-p udp -m multiport --dports 53,70:79', 'udp dport { 53, 70-79 }', '53/udp 70-79/udp'],
  ['-p tcp ! --dport 22', 'tcp dport != 22', ''],
  ['-i eth+ -p tcp --dport 80', 'iifname "eth*" tcp dport 80', '80/tcp'],
  ['! -i eth0 -p tcp --dport 80', 'iifname != "eth0" tcp dport 80', '[80/tcp]'],
  ['-i lo -p tcp --dport 80', 'iif lo tcp dport 80', ''],
  ['-s 10.0.0.0/8 -p tcp --dport 80', 'ip saddr 10.0.0.0/8 tcp dport 80', '[80/tcp]'],
  ['! -s 10.0.0.0/8 -p tcp --dport 80', 'ip saddr != 10.0.0.0/8 tcp dport 80', '80/tcp'],
  ['-d 203.0.113.11 -p tcp --dport 80', 'ip daddr 203.0.113.11 tcp dport 80', ''],
  [
    '-m iprange --dst-range 203.0.113.9-203.0.113.11 -p tcp --dport 80',
    'ip daddr 203.0.113.9-203.0.113.11 tcp dport 80',
    '80/tcp',
  ],
  ['-m addrtype ! --dst-type LOCAL -p tcp --dport 80', 'fib daddr type != local tcp dport 80', ''],
  ['-m addrtype --src-type LOCAL -p tcp --dport 80', 'fib saddr type local tcp dport 80', '[80/tcp]'],
  [
    '-m mac --mac-source 02:00:00:00:00:01 -p tcp --dport 80',
    'ether saddr 02:00:00:00:00:01 tcp dport 80',
    '[80/tcp]',
  ],
  ['-m mark ! --mark 1/1 -p tcp --dport 80', 'meta mark & 1 != 1 tcp dport 80', '80/tcp'],
  ['-m mark ! --mark 0 -p tcp --dport 80', 'meta mark != 0 tcp dport 80', '[80/tcp]'],
  ['-m connmark --mark 1 -p tcp --dport 80', 'ct mark 1 tcp dport 80', '[80/tcp]'],
  ['-m limit --limit 1/s -p tcp --dport 80', 'limit rate 1/second tcp dport 80', '80/tcp'],
];

function droppedPackets(rules: (packet: Packet) => Ruleset): string {
  const dropped = Object.entries(PACKETS).flatMap(([name, packet]) => {
    const { verdict } = evaluatePacket(rules(packet), ['forward'], packet);
    if (verdict === 'pass') return [];
    return verdict === 'drop' ? name : `${name}?`;
  });
  return dropped.join(' ');
}

function forwardedPorts(rules: Ruleset): string {
  const ports = natPorts(rules, [OWN], { ifaces: ['eth0'], addresses: [OWN] }) ?? [];
  for (const { to } of ports) expect(to).toEqual({ ip: '10.0.0.2', port: 8080 });
  return ports.map((port) => (port.isExternal ? rangeText(port) : `[${rangeText(port)}]`)).join(' ');
}

describe.each(DEBIAN_RELEASES)('with the tools of Debian %s', (release) => {
  let host: Namespace;
  useLab(async (lab) => {
    host = await lab.namespace('a');
    host.useTools(join(lab.directory, 'tools'));
    writeTools(host.tools, { release });
  });

  /** Loads each row into a chain of its own. The result gives the listing in which the base chain jumps to one row. */
  async function loadIptables(tool: string, table: string, base: string, rows: readonly string[]) {
    const lines = rows.flatMap((rules, row) => [
      `-N row${row}`,
      ...rules.split('; ').map((rule) => `-A row${row} ${rule}`),
    ]);
    await runTool(
      host,
      `${tool}-restore`,
      [`*${table}`, '-N empty', ...lines, `-A ${base} -j row0`, 'COMMIT\n'].join('\n'),
    );
    const saved = await runTool(host, `${tool}-save -t ${table}`);
    return (row: number) => parseRuleset('', [saved.replace('-j row0', `-j row${row}`)]);
  }

  async function loadNft(type: string, hook: string, rows: readonly string[]) {
    const chains = rows.map((rules, row) => `chain row${row} { ${rules}; }`);
    const base = `chain base { type ${type} hook ${hook} priority 0; jump row0; }`;
    await runTool(
      host,
      'nft -f -',
      [`table inet ${type} {`, 'chain empty { }', ...chains, base, '}\n'].join('\n'),
    );
    const listing = await runTool(host, `nft --terse list table inet ${type}`);
    return (row: number) => parseRuleset(listing.replace('jump row0', `jump row${row}`), []);
  }

  test('equivalent filter rules drop the same packets', async () => {
    const rows = FILTERS.map(([iptables]) => iptables);
    const saved = {
      4: await loadIptables(IPTABLES[4], 'filter', 'FORWARD', rows),
      6: await loadIptables(IPTABLES[6], 'filter', 'FORWARD', rows),
    };
    const listed = await loadNft(
      'filter',
      'forward',
      FILTERS.map(([, nft]) => nft),
    );
    for (const [row, [iptables, nft, expected]] of FILTERS.entries()) {
      expect
        .soft(
          droppedPackets(({ dst }) => saved[ipFamily(dst)](row)),
          iptables,
        )
        .toBe(expected);
      expect
        .soft(
          droppedPackets(() => listed(row)),
          nft,
        )
        .toBe(expected);
    }
  });

  test('equivalent NAT rules take the same ports', async () => {
    const iptablesRows = FORWARDS.map(([iptables]) => `${iptables} -j DNAT --to-destination 10.0.0.2:8080`);
    const nftRows = FORWARDS.map(([, nft]) => `${nft} dnat ip to 10.0.0.2:8080`);
    const saved = await loadIptables(IPTABLES[4], 'nat', 'PREROUTING', iptablesRows);
    const listed = await loadNft('nat', 'prerouting', nftRows);
    for (const [row, [iptables, nft, expected]] of FORWARDS.entries()) {
      expect.soft(forwardedPorts(saved(row)), iptables).toBe(expected);
      expect.soft(forwardedPorts(listed(row)), nft).toBe(expected);
    }
  });
});
