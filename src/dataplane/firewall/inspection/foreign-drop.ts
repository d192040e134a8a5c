/**
 * Finds rules of other programs that drop the traffic of this host's containers: rules of firewalld, of an administrator's
 * nftables table, or of the other variant of iptables. Our accepts cannot override them, so they are reported as problems.
 * Only a certain drop is reported, never a rule that is not understood.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { cidrBase, cidrFamily, cidrLast } from '../../../lib/net/cidr.ts';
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
    if (rule !== null) return problem('allowed-source-blocked', { rule, range, subnet });
  }
  const rule = dropped({ ...ping, src: container, dst: EXTERNAL_HOST[family], in: bridge, out: iface });
  const isPolicy = rule?.endsWith(' -P FORWARD DROP') === true;
  return isPolicy && engine?.firewallBackend === 'nftables' ? leftoverPolicyProblem(family) : null;
}

function blockedProblem(rule: string, subnet: string): Problem {
  const isFirewalld = rule.startsWith('nft inet firewalld:');
  return problem('forwarding-blocked', { subnet, rule, firewalldPolicy: isFirewalld ? POLICY_FILE : null });
}

/**
 * The warning about a leftover FORWARD policy of DROP. Docker's iptables backend sets that policy when it turns
 * forwarding on, and adds accept rules for its containers. After a switch to the nftables backend the policy stays, but
 * the accept rules are gone.
 */
function leftoverPolicyProblem(family: Family): Problem {
  return problem('forward-policy-drops', { tool: IPTABLES[family] });
}
