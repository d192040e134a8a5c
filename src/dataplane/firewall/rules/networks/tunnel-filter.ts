/**
 * The rules that keep a member's containers and unprivileged users from sending the cluster's VXLAN packets. Peers trust the
 * member's address, so such a packet could carry any source into any named network. Pure.
 */

import { OUTPUT, POSTROUTING } from '../../../../linux/firewall/hooks.ts';
import { hasMark, MARKS, setMark, UNMARKED } from '../../../../linux/firewall/marks.ts';
import { baseChain, type Chain, regularChain } from '../../../../linux/firewall/nft/nft-description.ts';
import { anyOf } from '../../../../linux/firewall/nft/nft-text.ts';
import type { VxlanId } from '../config.ts';

/** The usual names of container bridges. */
export const CONTAINER_BRIDGES = ['"docker0"', '"br-*"', '"tsfl*"', '"podman*"'];

/** The match for the cluster's VXLAN packets. */
export function vxlanPacket({ port, vni }: VxlanId): string {
  return `udp dport ${port} @th,96,24 0x${vni.toString(16)}`;
}

/** Finds the port and VNI of a `vxlanPacket` match in the text of a table; null if there is none. */
export function findVxlanId(rules: string): VxlanId | null {
  const [, port, vni] = /\budp dport (\d{1,5}) @th,96,24 (0x[0-9a-f]{1,6})\b/.exec(rules) ?? [];
  return port === undefined ? null : { port: Number(port), vni: Number(vni) };
}

/**
 * The chain that drops arriving VXLAN packets of containers, which after masquerading would pass as a
 * member's. Needs `tsf-members`.
 */
export function inboundVxlanChain(uplinks: readonly string[]): Chain {
  return regularChain('tsf-vxlan', [
    `iifname ${anyOf(uplinks)} return`,
    'meta iifkind "bridge" fib saddr . iif oif 0 drop',
    // Exempt members, which may be virtual machines on this host, and packets that stay on their bridge, as those of
    // a nested cluster do.
    'meta iifkind "bridge" ip saddr != @tsf-members fib daddr . iif oif 0 drop',
  ]);
}

/**
 * Drops the VXLAN packets of unprivileged users. The kernel's own VXLAN packets keep the socket of their
 * inner packet, so they may belong to a user too. To tell them apart, the inner packet gets a mark, which the
 * outer packet inherits and which such a user cannot set. Needs `tsf-default-network`, which contains the
 * tunnel's next hops.
 */
export function usersChains(vxlan: VxlanId): readonly Chain[] {
  const unprivileged = `meta skuid != 0 ${hasMark(UNMARKED)}`;
  return [
    baseChain('tsf-output', OUTPUT.tunnelUsers, [`${vxlanPacket(vxlan)} ${unprivileged} drop`]),
    baseChain('tsf-marks', OUTPUT.userMark, [
      `${unprivileged} rt ip nexthop @tsf-default-network ${setMark(MARKS.userTraffic)}`,
    ]),
  ];
}

/**
 * The chain that drops containers' VXLAN packets at postrouting, on a member that has no other rules for
 * named networks. Frames that are only bridged pass, because they have no input interface at this hook.
 */
export function departuresChain(vxlan: VxlanId): Chain {
  const senders = [
    'meta iifkind "bridge" ct status snat',
    ...CONTAINER_BRIDGES.map((name) => `iifname ${name}`),
  ];
  const rules = senders.map((sender) => `${vxlanPacket(vxlan)} ${sender} drop`);
  return baseChain('tsf-masqueraded', POSTROUTING.masqueraded, rules);
}
