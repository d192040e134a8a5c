/**
 * Finds rules of other programs that drop the traffic of this host's containers: rules of firewalld, of an administrator's
 * nftables table, or of the other variant of iptables. Our accepts cannot override them, so they are reported as problems.
 * Only a certain drop is reported, never a rule that is not understood.
 */

import type { Problem } from '../../../api/status.ts';
import { type Cidr, cidrBase, cidrFamily, cidrLast } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, ipAdd, toIp } from '../../../lib/net/ip.ts';
import { type Exec, output } from '../../../linux/firewall/exec.ts';
import { IPTABLES, parseTables } from '../../../linux/firewall/iptables-save.ts';
import { parseNftRuleset } from '../../../linux/firewall/nft-chains.ts';
import type { FirewallConfig, FirewallFamily } from '../firewall.ts';
import { DOCKER_TABLE } from './docker-bridges.ts';
import { type Packet, type Ruleset, ruling } from './evaluator.ts';
import { POLICY_FILE } from './firewalld.ts';

/** Sample destinations on the internet, taken from the ranges reserved for documentation. */
const WORLD: Readonly<Record<Family, Ip>> = { 4: toIp('198.51.100.1'), 6: toIp('2001:db8::1') };

/** All rules that a packet meets on this host. Throws a TsflannelError if a tool is missing or fails. */
export async function readRuleset(run: Exec, family: Family): Promise<Ruleset> {
  const tool = IPTABLES[family];
  // Plain `iptables-save` shows only one variant, legacy or nft, and other programs may use the other. So both variants
  // are read as well, if they are installed.
  const [nftables, usual, ...variants] = await Promise.all([
    output(run, ['nft', '--terse', 'list', 'ruleset']),
    output(run, [`${tool}-save`]),
    ...['legacy', 'nft'].map((variant) => output(run, [`${tool}-${variant}-save`]).catch(() => '')),
  ]);
  return { iptables: [usual, ...variants].map(parseTables), nftables: parseNftRuleset(nftables) };
}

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
    const { verdict, rule } = ruling(others, ['prerouting', 'forward'], packet);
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
  const rule = dropped({ ...ping, src: container, dst: WORLD[family], in: bridge, out: iface });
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
