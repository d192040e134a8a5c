/**
 * Describes the nftables tables that depend only on the options of restricted networks. The tables are in place
 * before a network's bridge exists, at boot, and without an agent. Pure.
 *
 * In a network that enforces a policy, they drop by default: a packet between its containers passes only if the
 * policy's own table has marked it as permitted. So a missing or refused policy permits nothing.
 */

import { mergeCidrs } from '../../../../lib/net/cidr-set.ts';
import { BRIDGE_FORWARD, FORWARD, OUTPUT } from '../../../../linux/firewall/hooks.ts';
import { nftName } from '../../../../linux/firewall/interface-names.ts';
import { hasMark, MARKS } from '../../../../linux/firewall/marks.ts';
import { baseChain, regularChain, type Table } from '../../../../linux/firewall/nft/nft-description.ts';
import { anyOf, hashSet, intervalSet } from '../../../../linux/firewall/nft/nft-text.ts';
import { midStreamRechecks } from '../common/mid-stream.ts';
import {
  type FirewallConfig,
  type FirewallNetwork,
  localNetworks,
  type NetworkEnvironment,
} from '../config.ts';
import { sameNetwork } from '../networks/isolation-sets.ts';
import { egressIpv6Tables, egressRules } from './egress.ts';

export const RESTRICTION_TABLE = 'tsflannel-restricted';

/**
 * How a `bridge` table recognises the frames of a network. `bridge` needs the kernel module nft_meta_bridge.
 * `address` also matches the containers of a foreign bridge that has the same range.
 */
export type FrameMatch = 'bridge' | 'address';

export function isEnforced({ policy }: Pick<FirewallNetwork, 'policy'>): boolean {
  return policy === 'enforce';
}

/** The networks whose restrictions this host applies. */
export function restrictedNetworks(config: FirewallConfig): readonly FirewallNetwork[] {
  const all = [...localNetworks(config), ...(config.formerNetworks ?? [])];
  return all.filter((network) => isEnforced(network) || network.egress === 'internet');
}

/** The tables of the families `ip` and `ip6`. */
export function restrictionTables(
  networks: readonly FirewallNetwork[],
  environment: NetworkEnvironment,
): readonly Table[] {
  const enforced = networks.filter(isEnforced);
  const confined = networks.filter(({ egress }) => egress === 'internet');
  const parts = [
    ...(enforced.length > 0 ? [closingRules(enforced)] : []),
    ...(confined.length > 0 ? [egressRules(confined, environment)] : []),
  ];
  if (parts.length === 0) return [];
  const sets = parts.flatMap((part) => part.sets);
  const chains = parts.flatMap((part) => part.chains);
  const rechecks = midStreamRechecks(confined.map(({ range }) => range));
  return [{ family: 'ip', sets, chains, rechecks }, ...egressIpv6Tables(confined)];
}

function closingRules(enforced: readonly FirewallNetwork[]): Omit<Table, 'family'> {
  const bridges = enforced.map(({ bridge }) => nftName(bridge));
  const same = sameNetwork(enforced);
  return {
    sets: [hashSet('tsf-enforced', 'ifname', bridges), ...same.map(({ set }) => set)],
    chains: [
      regularChain(
        'tsf-closed',
        same.map(({ rule }) => `${rule} drop`),
      ),
      baseChain('tsf-forward', FORWARD.enforcement, [
        `${hasMark(MARKS.permitted)} accept`,
        'iifname @tsf-enforced goto tsf-closed',
        'oifname @tsf-enforced goto tsf-closed',
      ]),
      // Drop ICMP redirects, which would tell containers on the same bridge to send to each other directly.
      baseChain('tsf-output', OUTPUT.icmpRedirects, ['icmp type redirect oifname @tsf-enforced drop']),
    ],
  };
}

/** Drops frames between the ports of a bridge, ARP too. The host answers ARP instead, and routes the packets. */
export function closedBridgeTables(
  networks: readonly FirewallNetwork[],
  match: FrameMatch,
): readonly Table[] {
  const enforced = networks.filter(isEnforced);
  if (enforced.length === 0) return [];
  const ranges = intervalSet('tsf-ranges', 'ipv4_addr', mergeCidrs(enforced.map(({ range }) => range)));
  const addressFields = ['ip saddr', 'ip daddr', 'arp saddr ip', 'arp daddr ip'];
  const drops =
    match === 'bridge'
      ? [`meta ibrname ${anyOf(enforced.map(({ bridge }) => bridge))} drop`]
      : addressFields.map((field) => `iifname "veth*" ${field} @tsf-ranges drop`);
  // Accept frames that the isolation table has marked: after destination NAT, br_netfilter bridges connections to a
  // service address or a published port instead of routing them.
  const chain = baseChain('tsf-forward', BRIDGE_FORWARD.neighbours, [
    `${hasMark(MARKS.sameNetwork)} accept`,
    ...drops,
  ]);
  return [{ family: 'bridge', sets: match === 'bridge' ? [] : [ranges], chains: [chain] }];
}
