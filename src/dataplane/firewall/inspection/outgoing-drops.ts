/** Finds the foreign rules that drop a packet which this host itself sends. Pure. */
import type { Accept, OutgoingDrop } from '../../../api/problems/closed-output.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { type Ip, ipFamily } from '../../../lib/net/ip.ts';
import { type Drop, findDrops, possibleDrops, type Ruleset } from './evaluator.ts';
import type { Packet } from './packet-match.ts';

const UFW_CHAINS: readonly string[] = ['ufw-before-output', 'ufw6-before-output'];
const UFW_DEFAULT = /^ufw6?-reject-output$/;
const UFW_COMMAND_RULES = /^ufw6?-user-output$/;

export type OutgoingPacket = Omit<Packet, 'in'>;

export interface EvaluatedDrop extends OutgoingDrop, Pick<Drop, 'isCertain'> {}

/** The first packet of a ping, or of a TCP connection if there is a port. */
export function firstPacketTo(dst: Ip, port: number | null = null): Omit<OutgoingPacket, 'src' | 'out'> {
  const icmp = ipFamily(dst) === 4 ? 'icmp' : 'icmpv6';
  return { dst, protocol: port === null ? icmp : 'tcp', port, state: 'new' };
}

/**
 * The rules that drop an outgoing packet, each with the accept rule that would let it out, built from the packet's
 * protocol and `scope`. Drops in postrouting are left out, because they also hit forwarded packets, and are reported
 * for forwarded traffic. If the kernel has refused to send the packet (`isRefused`), and no chain ends in a drop, the
 * rules that only may match are listed.
 */
export function outgoingDrops(
  rules: Ruleset,
  packet: OutgoingPacket,
  scope: Omit<Accept, 'family' | 'protocol'>,
  isRefused = false,
): readonly EvaluatedDrop[] {
  const protocol = packet.protocol === 'tcp' || packet.protocol === 'udp' ? packet.protocol : 'ping';
  const accept: Accept = { ...scope, family: ipFamily(packet.dst), protocol };
  const sent = { ...packet, in: null };
  const final = findDrops(rules, ['output'], sent);
  const drops = final.length === 0 && isRefused ? possibleDrops(rules, ['output'], sent) : final;

  // List each rule once. The host's default variant of iptables is read twice: as `iptables`, and as
  // `iptables-legacy` or `iptables-nft`.
  return [...groupBy(drops, ({ rule }) => rule).values()].map(([drop]) => {
    const { rule, place, isCertain } = drop;
    return { rule, place, isCertain, ufw: partOfUfw(drop), accept };
  });
}

function partOfUfw({ base, chain }: Drop): OutgoingDrop['ufw'] {
  if (UFW_CHAINS.every((name) => base.rulesOf(name) === undefined)) return null;
  if (chain === null || UFW_DEFAULT.test(chain)) return 'default';
  return UFW_COMMAND_RULES.test(chain) ? 'command' : 'file';
}
