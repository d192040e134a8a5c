/**
 * The bridge filter keeps the bridges of named networks closed without any knowledge of the cluster: after `down`, after a
 * boot without the agent, and for a bridge whose network no longer exists. It names no address, so it closes nothing once
 * the bridges are gone. Outbound traffic and published ports pass, because their inbound packets are addressed to the
 * host. Pure.
 */
import { BRIDGE_PREFIX } from '../../../cluster/state/named-network.ts';
import { filterChain, type Table } from '../../../linux/firewall/nft-description.ts';
import type { VxlanId } from './config.ts';
import { departuresChain } from './tunnel-filter.ts';

/** The name of the nftables tables that isolate named networks. */
export const ISOLATION_TABLE = 'tsflannel-networks';
/** Matches the bridge of any named network, in nft's syntax. */
export const ANY_BRIDGE: string = `"${BRIDGE_PREFIX}*"`;
/** After defragmentation, and before conntrack and the main table: `raw - 11`, as nft lists it. */
export const SOURCES_PRIORITY = '-311';

export function isNetworkBridge(name: string): boolean {
  return name.startsWith(BRIDGE_PREFIX);
}

/** The prerouting rules that close these bridges. `bridges` is an nft expression for their names. */
export function closedBridgeRules(bridges: string): readonly string[] {
  return [
    `fib daddr oifname ${bridges} fib daddr . iif oif missing drop`,
    `fib saddr oifname ${bridges} fib saddr . iif oif missing drop`,
    `iifname ${bridges} fib saddr . iif oif missing drop`,
  ];
}

/** With `vxlan`, it also keeps this host's containers out of the cluster's tunnel. */
export function bridgeFilterTable(vxlan: VxlanId | null): Table {
  const closed = filterChain('tsf-prerouting', 'prerouting', SOURCES_PRIORITY, closedBridgeRules(ANY_BRIDGE));
  return { family: 'ip', sets: [], chains: vxlan === null ? [closed] : [closed, departuresChain(vxlan)] };
}
