/**
 * The bridge filter keeps the bridges of named networks closed without any knowledge of the cluster: after `down`, after a
 * boot without the agent, and for a bridge whose network no longer exists. It names no address, so it has no effect once
 * the bridges are gone. Outbound traffic and published ports pass, because their inbound packets are addressed to the
 * host. Pure.
 */
import { BRIDGE_PREFIX } from '../../../cluster/state/named-network.ts';
import { filterChain, type Table } from '../../../linux/firewall/nft-description.ts';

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

export const BRIDGE_FILTER: Table = {
  family: 'ip',
  sets: [],
  chains: [filterChain('tsf-prerouting', 'prerouting', SOURCES_PRIORITY, closedBridgeRules(ANY_BRIDGE))],
};
