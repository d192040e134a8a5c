/**
 * Verdicts on what real programs put into the kernel. The listings are from Debian 13, with nft 1.1.3:
 * firewalld 2.3.1 beside Docker 26 and 28, ufw 0.36.2 with the application tsflannel allowed from
 * 10.77.0.0/24, and the default network of libvirt 11.3.
 */
import { existsSync, readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { evaluatePacket, type Ruleset } from '../../../../../src/dataplane/firewall/inspection/evaluator.ts';
import {
  foreignDrops,
  missingFirewalldPolicy,
} from '../../../../../src/dataplane/firewall/inspection/foreign-drop.ts';
import type { Packet } from '../../../../../src/dataplane/firewall/inspection/packet-match.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { firewallConfig, firewallFamily } from '../../../../support/samples/firewall-config.ts';
import { parseRuleset } from '../../../../support/samples/parse-ruleset.ts';

function listing(file: string): string {
  const url = new URL(`listings/${file}`, import.meta.url);
  return existsSync(url) ? readFileSync(url, 'utf8') : '';
}

function verdict(rules: Ruleset, packet: Packet): string {
  return evaluatePacket(rules, ['prerouting', packet.out === null ? 'input' : 'forward'], packet).verdict;
}

const inbound: Packet = {
  src: toIp('10.5.2.2'),
  dst: toIp('10.5.1.2'),
  in: 'eth0',
  out: 'docker0',
  protocol: 'icmp',
  port: null,
  state: 'new',
};
const tunnel: Packet = {
  ...inbound,
  src: toIp('10.77.0.11'),
  dst: toIp('10.77.0.12'),
  out: null,
  protocol: 'udp',
  port: 8472,
};
const PACKETS = {
  inbound,
  outbound: { ...inbound, src: inbound.dst, dst: inbound.src, in: 'docker0', out: 'eth0' },
  guest: { ...inbound, dst: toIp('192.168.122.5'), out: 'virbr0' },
  VXLAN: tunnel,
  SSH: { ...tunnel, protocol: 'tcp', port: 22 },
} satisfies Record<string, Packet>;

test.each<[string, keyof typeof PACKETS, string]>([
  ['firewalld-docker-26', 'inbound', 'drop'],
  ['firewalld-docker-26', 'outbound', 'pass'],
  ['firewalld-docker-26', 'VXLAN', 'drop'],
  ['firewalld-docker-26', 'SSH', 'pass'],
  ['firewalld-docker-28', 'inbound', 'drop'],
  ['firewalld-docker-28', 'outbound', 'pass'],
  ['ufw', 'VXLAN', 'pass'],
  ['ufw', 'SSH', 'drop'],
  ['libvirt', 'inbound', 'pass'],
  ['libvirt', 'guest', 'drop'],
])('the rules of %s give the %s packet the verdict %s', (name, packet, expected) => {
  const rules = parseRuleset(listing(`${name}.nft`), [listing(`${name}.iptables`)]);
  expect(rules.unreadable).toBeUndefined();
  expect(verdict(rules, PACKETS[packet])).toBe(expected);
});

const rejecting = listing('firewalld-docker-26.nft');

test.each([
  ['Docker 26', rejecting, 1],
  ['Docker 28, which adds its own', listing('firewalld-docker-28.nft'), 0],
  [
    "no zone of Docker's, without which firewalld would not start",
    rejecting.replaceAll('_docker', '_work'),
    0,
  ],
])('the firewalld policy is advised only if it helps: %s', (_, text, count) => {
  expect(
    missingFirewalldPolicy(parseRuleset(text, []), firewallConfig(), firewallFamily(), 'Docker'),
  ).toHaveLength(count);
});

test('in firewalld 2, a CNI bridge gets a zone with the ports of the default zone', () => {
  const family = firewallFamily({ bridge: 'cni0' });
  const peers = [{ subnet: toCidr('10.5.2.0/24'), iface: 'eth0', mac: null }];
  const [found] = foreignDrops(
    parseRuleset(rejecting, []),
    firewallConfig({ peers, families: [family] }),
    family,
  );
  expect(found?.fix).toMatch(
    /--new-zone=.*--add-interface=tsfl\+ --add-interface=cni0".*--add-port=22\/tcp"/,
  );
});

test.each([
  ['an unknown table header', rejecting.replace('{ # progname', '{ progname'), ''],
  ['an unknown chain header', rejecting.replace('chain filter_FORWARD {', 'hook filter_FORWARD {'), ''],
  ['an unknown hook declaration', rejecting.replace('filter hook forward', 'filter at forward'), ''],
  ['a missing end', rejecting.slice(0, rejecting.indexOf('chain filter_FORWARD {')), ''],
  ['a table that iptables cannot list', '', "# Table `mangle' is incompatible, use 'nft' tool.\n"],
])('a listing with %s gives the verdict unknown, and a warning', (_, text, saved) => {
  // The sample has Docker's table, which iptables lists.
  const rules = parseRuleset(text, [`${saved}*filter\n:FORWARD ACCEPT [0:0]\n`]);
  expect(verdict(rules, inbound)).toBe('unknown');
  expect(foreignDrops(rules, firewallConfig(), firewallFamily())).toMatchObject([
    { code: 'firewall-unreadable', severity: 'warning' },
  ]);
});

function table(name: string, rule: string, flags = ''): Ruleset {
  const chain = `chain FORWARD {\ntype filter hook forward priority filter; policy accept;\n${rule}\n}`;
  return parseRuleset(`table ip ${name} {\n${flags}\n${chain}\n}`, []);
}

test.each([
  ['iifname vmap { "eth0" : drop, "lo" : accept }', 'drop'],
  ['iifname vmap { "eth1" : drop,\n"lo" : accept }', 'pass'],
  ['meta mark vmap { 0x00000001 : accept, 0x00000002 : drop }', 'unsure'],
  ['iifname vmap @zones', 'unsure'],
  ['iifname vmap @zones\ndrop', 'unsure'],
  ['tcp dport vmap @ports', 'pass'],
  ['iifname . oifname { "eth0" . "docker0" } drop', 'drop'],
  ['ct state ! established,related drop', 'drop'],
  ['ct state != new,related drop', 'unsure'],
  ['ct status != dnat drop', 'unsure'],
  ['fib saddr . iif oif missing drop', 'unsure'],
  ['ct reply ip saddr 10.5.1.2 accept\ndrop', 'unsure'],
  ['jhash ip saddr . iif mod 2 seed 0x1 0 drop', 'unsure'],
  ['update @seen { ip saddr timeout 1m } accept\ndrop', 'unsure'],
  ['ct mark set meta mark accept\ndrop', 'pass'],
  ['log prefix "x" flags tcp sequence,options flags ip options drop', 'drop'],
  ['counter packets 0 bytes 0 xt target "REJECT"', 'drop'],
  ['queue to 3', 'unsure'],
  ['iifname "eth1" jump {\naccept\n}\ndrop', 'drop'],
  ['iifname "eth0" jump {\ndrop\n}', 'unsure'],
  ['limit rate 5/second log prefix "do not accept # {" drop', 'unsure'],
  ['comment "we drop nothing"', 'pass'],
])('a native chain named FORWARD with %j gives the verdict %s', (rule, expected) => {
  expect(verdict(table('own', rule), inbound)).toBe(expected);
});

test("a dormant table drops nothing, and Docker's map of bridges leaves the verdict certain", () => {
  expect(verdict(table('own', 'drop', 'flags dormant'), inbound)).toBe('pass');
  expect(verdict(table('docker-bridges', 'oifname vmap @filter-forward-in-jumps'), inbound)).toBe('pass');
});
