/**
 * The bridge filter keeps the bridges of named networks closed without any knowledge of the cluster: after `down`, after a
 * boot without the agent, and for a bridge whose network no longer exists. It names no address, so it closes nothing once
 * the bridges are gone. Outbound traffic and published ports pass, because their inbound packets are addressed to the
 * host. Pure.
 */

import { BRIDGE_PREFIX } from '../../../../cluster/state/networks/named-network.ts';
import { FORWARD, INPUT, PREROUTING } from '../../../../linux/firewall/hooks.ts';
import { hasMark, MARKS, SET_STAMP, setMark } from '../../../../linux/firewall/marks.ts';
import { baseChain, type Chain, type Table } from '../../../../linux/firewall/nft/nft-description.ts';
import type { VxlanId } from '../config.ts';
import { departuresChain } from './tunnel-filter.ts';

/** The name of the nftables tables that isolate named networks. */
export const ISOLATION_TABLE = 'tsflannel-networks';
/** Matches the bridge of any named network, in nft's syntax. */
export const ANY_BRIDGE: string = `"${BRIDGE_PREFIX}*"`;

/**
 * The rules that show the flush filter (networks/flush-filter.ts) that a packet has met this table. Prerouting needs one
 * too: with br_netfilter, a packet that NAT leads back to its own bridge passes that filter before the forward hook.
 */
export const STAMP_RULES: Readonly<Record<'prerouting' | 'forward', string>> = {
  prerouting: `iifname ${ANY_BRIDGE} ${SET_STAMP} continue`,
  forward: `oifname ${ANY_BRIDGE} ${SET_STAMP} continue`,
};

export function isNetworkBridge(name: string): boolean {
  return name.startsWith(BRIDGE_PREFIX);
}

/**
 * The prerouting rules that close these bridges, and the chains that they need. `bridges` is an nft expression for their names.
 *
 * A packet from another bridge may be a frame between that bridge's guests. Its packet type is set to "other
 * host", which the kernel bridges but never routes. NAT would reset that type, so the packet is not tracked.
 * A VLAN or macvlan device on the bridge resets it too, so the packet also gets a mark by which later rules
 * drop it.
 */
export function closedBridges(bridges: string): { rules: readonly string[]; chains: readonly Chain[] } {
  const fromGuest = `meta iifkind "bridge" iifname != ${ANY_BRIDGE}`;
  const stamp = `notrack meta pkttype set other ${setMark(MARKS.onlyBridged)}`;
  const escaped = `${hasMark(MARKS.onlyBridged)} ct state invalid,untracked meta iifkind != "bridge" drop`;
  const entering = `oifname ${bridges} iifname != ${ANY_BRIDGE} ct state invalid,untracked drop`;
  return {
    rules: [
      `fib daddr oifname ${bridges} fib daddr . iif oif 0 goto tsf-only-bridged`,
      `fib saddr oifname ${bridges} fib saddr . iif oif 0 goto tsf-only-bridged`,
      `iifname ${bridges} fib saddr . iif oif 0 drop`,
    ],
    chains: [
      { name: 'tsf-only-bridged', rules: [`${fromGuest} ${stamp} accept`, 'drop'] },
      baseChain('tsf-closed-input', INPUT.closedBridges, ['meta pkttype other drop', escaped]),
      baseChain('tsf-closed-forward', FORWARD.closedBridges, [entering, escaped]),
    ],
  };
}

/** The table of the bridge filter. With `vxlan`, it also keeps this host's containers out of the cluster's tunnel. */
export function bridgeFilterTable(vxlan: VxlanId | null): Table {
  const { rules, chains } = closedBridges(ANY_BRIDGE);
  const closed = [...chains, baseChain('tsf-prerouting', PREROUTING.namedSources, rules)];
  return { family: 'ip', sets: [], chains: vxlan === null ? closed : [...closed, departuresChain(vxlan)] };
}

/** Like `bridgeFilterTable`, for a running agent, whose flush filter must pass what the table accepts. */
export function stampingBridgeFilterTable(vxlan: VxlanId | null): Table {
  const table = bridgeFilterTable(vxlan);
  const withStamp = (chain: Chain): Chain => {
    const hook = chain.base?.hook;
    if (hook !== 'prerouting' && hook !== 'forward') return chain;
    return { ...chain, rules: [STAMP_RULES[hook], ...chain.rules] };
  };
  return { ...table, chains: table.chains.map(withStamp) };
}
