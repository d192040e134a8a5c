/** The chains in iptables have a rule for each member. Containers' packets must leave a chain before those rules. */
import { expect, test } from 'vitest';
import {
  matchPacket,
  type Packet,
} from '../../../../../../src/dataplane/firewall/inspection/packet-match.ts';
import { parseIptablesRule } from '../../../../../../src/dataplane/firewall/rules/foreign/iptables-rule.ts';
import { forwardChainRules } from '../../../../../../src/dataplane/firewall/rules/iptables/iptables-filter.ts';
import { rawRules } from '../../../../../../src/dataplane/firewall/rules/iptables/iptables-raw.ts';
import { repairTransit } from '../../../../../../src/dataplane/firewall/rules/iptables/iptables-transit.ts';
import { toCidr } from '../../../../../../src/lib/net/cidr.ts';
import { ipAdd, toIp } from '../../../../../../src/lib/net/ip.ts';
import { firewallConfig, firewallFamily } from '../../../../../support/samples/firewall-config.ts';

const MEMBER = toIp('192.0.2.1');
const memberIps = Array.from({ length: 200 }, (_, index) => ipAdd(MEMBER, index));
const family = firewallFamily({ memberIps });
const transit = {
  device: 'tsfl.ports',
  range: toCidr('247.0.0.0/8'),
  port: 8472,
  local: MEMBER,
  peers: memberIps,
};

const RAW = rawRules(firewallConfig(), family).rules;
const FORWARD = forwardChainRules(family);
const DRAINING = forwardChainRules({ ...family, draining: [toCidr('10.5.9.0/24')] });
const TRANSIT = repairTransit(new Map(), transit).filter((line) => line.startsWith('-A TSFLANNEL-TRANSIT'));

function packet(src: string, dst: string, iface: string, more: Partial<Packet> = {}): Packet {
  return {
    src: toIp(src),
    dst: toIp(dst),
    in: iface,
    out: null,
    protocol: 'tcp',
    port: 80,
    state: 'new',
    ...more,
  };
}

/** The rule that ends the packet's way through the chain, and how many rules for members it has met by then. */
function walk(rules: readonly string[], sample: Packet) {
  const end = rules.findIndex(
    (rule) => matchPacket(parseIptablesRule(rule).conditions, { ...sample, isForHost: false }) === 'yes',
  );
  const met = end < 0 ? rules : rules.slice(0, end);
  return { rule: rules[end], membersMet: met.filter((rule) => rule.includes(' -s 192.0.2.')).length };
}

test.each([
  ["a container's packet for its host, in raw", RAW, packet('10.5.1.2', '10.5.1.1', 'cni0')],
  [
    "a Compose container's packet for docker0's address, in raw",
    RAW,
    packet('172.18.0.2', '10.5.1.1', 'br-0123'),
  ],
  [
    "a named network's packet for docker0's address, in raw",
    RAW,
    packet('10.6.1.2', '10.5.1.1', 'tsfl-0123'),
  ],
  ["a remote container's packet, in raw", RAW, packet('10.5.2.2', '10.5.1.2', 'eth0')],
  ['a packet for the internet', FORWARD, packet('10.5.1.2', '198.51.100.1', 'docker0')],
  [
    'a packet for the internet, while a subnet drains',
    DRAINING,
    packet('10.5.9.2', '198.51.100.1', 'docker0'),
  ],
  ['TCP for an entry host of forwarded ports', TRANSIT, packet('10.5.1.2', '10.5.1.1', 'docker0')],
  ['UDP for that host', TRANSIT, packet('10.5.1.2', '10.5.1.1', 'docker0', { protocol: 'udp' })],
])('%s meets no rule for a member', (_, rules, sample) => {
  expect(walk(rules, sample).membersMet).toBe(0);
});

test("a member's packet is accepted in raw, also on an uplink that is named like Docker's bridges", () => {
  const peers = [{ subnet: toCidr('10.5.2.0/24'), iface: 'br-lan', mac: null }];
  const { rules } = rawRules(firewallConfig({ peers }), family);
  expect(walk(rules, packet('192.0.2.7', '10.5.1.2', 'br-lan')).rule).toMatch(/192.0.2.7.* -j ACCEPT$/);
});
