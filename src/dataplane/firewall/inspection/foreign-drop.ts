/**
 * Finds rules of other programs that drop the traffic of this host's containers: rules of firewalld, of an administrator's
 * nftables table, or of the other variant of iptables. Our accepts cannot override them, so they are reported as problems.
 * Only a certain drop is reported, never a rule that is not understood.
 */

import type { Problem } from '../../../api/status.ts';
import { type Cidr, cidrBase, cidrFamily, cidrLast } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, ipAdd, toIp } from '../../../lib/net/ip.ts';
import { IPTABLES } from '../../../linux/firewall/iptables-text.ts';
import type { FirewallConfig, FirewallFamily } from '../rules/config.ts';
import { POLICY_FILE } from '../rules/firewalld-policy.ts';
import { DOCKER_TABLE } from './docker-nftables.ts';
import { evaluatePacket, type Packet, type Ruleset } from './evaluator.ts';

/** Sample destinations on the internet, taken from the ranges reserved for documentation. */
const EXTERNAL_HOST: Readonly<Record<Family, Ip>> = { 4: toIp('198.51.100.1'), 6: toIp('2001:db8::1') };

/** The problem that foreign rules cause in one address family. Null if packets pass, or if this host has no containers. */
export function foreignDrop(
  rules: Ruleset,
  { peers, iface, engine }: FirewallConfig,
  { subnet, bridge, allowedSources = [] }: FirewallFamily,
): Problem | null {
  const family = cidrFamily(subnet);
  const peer = peers.find((each) => cidrFamily(each.subnet) === family);
  if (bridge === undefined) return null;
  const ping = { protocol: family === 4 ? 'icmp' : 'icmpv6', port: null, state: 'new' } as const;
  const container = ipAdd(cidrBase(subnet), 2);
  // Leaves out Docker's own table, whose drops are reported as a separate problem.
  const others = { ...rules, nftables: rules.nftables.filter(({ table }) => table !== DOCKER_TABLE) };
  const dropped = (packet: Packet): string | null => {
    const { verdict, rule } = evaluatePacket(others, ['prerouting', 'forward'], packet);
    return verdict === 'drop' ? rule : null;
  };
  if (peer !== undefined) {
    const src = ipAdd(cidrBase(peer.subnet), 2);
    const rule = dropped({ ...ping, src, dst: container, in: peer.iface, out: bridge });
    if (rule !== null) return blockedProblem(rule, subnet);
  }
  for (const range of allowedSources) {
    // The interface is not known, so only rules that drop on every interface count.
    const rule = dropped({ ...ping, src: cidrLast(range), dst: container, in: null, out: bridge });
    if (rule !== null) return allowedSourceProblem(rule, range, subnet);
  }
  const rule = dropped({ ...ping, src: container, dst: EXTERNAL_HOST[family], in: bridge, out: iface });
  const isPolicy = rule?.endsWith(' -P FORWARD DROP') === true;
  return isPolicy && engine?.firewallBackend === 'nftables' ? leftoverPolicyProblem(family) : null;
}

function blockedProblem(rule: string, subnet: string): Problem {
  const isFirewalld = rule.startsWith('nft inet firewalld:');
  return {
    code: 'forwarding-blocked',
    severity: 'error',
    text: isFirewalld
      ? `firewalld rejects what other hosts send to the containers in ${subnet}.`
      : `A rule of this host drops what other hosts send to the containers in ${subnet}: ${rule}`,
    fix: isFirewalld
      ? `Run "firewall-cmd --permanent --new-policy-from-file=${POLICY_FILE}" and "firewall-cmd --reload".`
      : 'Remove the rule, or accept the container network before it.',
  };
}

function allowedSourceProblem(rule: string, range: Cidr, subnet: Cidr): Problem {
  return {
    code: 'allowed-source-blocked',
    severity: 'warning',
    text: `${range} is in "AllowedSources", but a rule of this host drops its packets to the containers in ${subnet}: ${rule}`,
    fix: 'Remove the rule, or accept that range before it.',
  };
}

/**
 * The warning about a leftover FORWARD policy of DROP. Docker's iptables backend sets that policy when it turns
 * forwarding on, and adds accept rules for its containers. After a switch to the nftables backend the policy stays, but
 * the accept rules are gone.
 */
function leftoverPolicyProblem(family: Family): Problem {
  const tool = IPTABLES[family];
  return {
    code: 'forward-policy-drops',
    severity: 'warning',
    text: `The policy DROP of FORWARD in ${tool} keeps containers from the world, and the world from their published ports: Docker uses nftables now and accepts nothing in ${tool}.`,
    fix: `Run "${tool} -P FORWARD ACCEPT" if the policy is from Docker's time with iptables, or restart the host; if it is yours, accept there what containers need.`,
  };
}
