/**
 * The rules that keep a member's containers and unprivileged users from sending the cluster's VXLAN packets. Peers trust the
 * member's address, so such a packet could carry any source into any named network. Pure.
 */
import { type Chain, filterChain, regularChain } from '../../../linux/firewall/nft-description.ts';
import { anyOf, hex } from '../../../linux/firewall/nft-text.ts';
import type { VxlanId } from './config.ts';

/** Before other programs set or clear marks. */
const CHECK_PRIORITY = 'raw - 10';
/** After NAT and other programs' marks. */
const MARK_PRIORITY = '110';
/** After masquerading. */
const MASQUERADED_PRIORITY = 'srcnat + 1';
/** The usual names of container bridges. */
export const CONTAINER_BRIDGES = ['"docker0"', '"br-*"', '"tsfl*"', '"podman*"'];

/** The match for the cluster's VXLAN packets. */
export function vxlanPacket({ port, vni }: VxlanId): string {
  return `udp dport ${port} @th,96,24 0x${vni.toString(16)}`;
}

/** Finds that match in the text of a table. */
export function findVxlanId(rules: string): VxlanId | null {
  const [, port, vni] = /\budp dport (\d{1,5}) @th,96,24 (0x[0-9a-f]{1,6})\b/.exec(rules) ?? [];
  return port === undefined ? null : { port: Number(port), vni: Number(vni) };
}

/** The chain for VXLAN packets that arrive. Masqueraded, those of a container would count as a member's. Needs `tsf-members`. */
export function arrivalsChain(uplinks: readonly string[]): Chain {
  return regularChain('tsf-vxlan', [
    `iifname ${anyOf(uplinks)} return`,
    'meta iifkind "bridge" fib saddr . iif oif missing drop',
    // Members may be virtual machines on this host, and a nested cluster keeps to its bridge.
    'meta iifkind "bridge" ip saddr != @tsf-members fib daddr . iif oif missing drop',
  ]);
}

/**
 * Drops the VXLAN packets of unprivileged users. The kernel's own carry the socket of their inner packet, so they too belong
 * to a user if a program of this host talks to a remote container. They also inherit its mark, which such a user cannot set.
 * Needs `tsf-default-network`, in which the tunnel's next hops are.
 */
export function usersChains(vxlan: VxlanId, mark: number): readonly Chain[] {
  const unprivileged = `meta skuid != 0 meta mark ${hex(0)}`;
  return [
    filterChain('tsf-output', 'output', CHECK_PRIORITY, [`${vxlanPacket(vxlan)} ${unprivileged} drop`]),
    filterChain('tsf-marks', 'output', MARK_PRIORITY, [
      `${unprivileged} rt ip nexthop @tsf-default-network meta mark set ${hex(mark)}`,
    ]),
  ];
}

/** The chain for a member that has no other rules for named networks. Frames that are only bridged have no input interface here. */
export function departuresChain(vxlan: VxlanId): Chain {
  const senders = [
    'meta iifkind "bridge" ct status snat',
    ...CONTAINER_BRIDGES.map((name) => `iifname ${name}`),
  ];
  const rules = senders.map((sender) => `${vxlanPacket(vxlan)} ${sender} drop`);
  return filterChain('tsf-masqueraded', 'postrouting', MASQUERADED_PRIORITY, rules);
}
