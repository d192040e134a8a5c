/**
 * The chain that drops packets between networks and records them, for `tsflannel connections`: a dropped packet never enters
 * conntrack. Only dropped packets reach the chain, so it costs other traffic nothing. Pure.
 */
import type { Chain, NamedSet, ObjectName } from '../../../../linux/firewall/nft/nft-description.ts';
import { expiringSet } from '../../../../linux/firewall/nft/nft-text.ts';

/**
 * The sets of dropped packets. The keys are source, destination, protocol and destination port; ICMP has only
 * the first two.
 */
export const DROP_SETS = { withPort: 'tsf-dropped', icmp: 'tsf-dropped-icmp' } as const;
/** The set of packets to a service without a replica, in the table of services. */
export const UNSERVED_SET = 'tsf-unserved';
/** The set of packets to a service whose replicas are all on unreachable hosts. They get no reply. */
export const HELD_SET = 'tsf-held';
/** The size of each set. When it is full, packets with further keys are dropped without a record. */
export const DROPS_MAX = 1_024;
/** How long a key stays after its last packet. */
export const DROP_MINUTES = 1;

const CHAIN = 'tsf-record-and-drop';
export const RECORD_AND_DROP: string = `goto ${CHAIN}`;

export function recordSet(name: ObjectName, type: string): NamedSet {
  return expiringSet(name, type, DROPS_MAX, `timeout ${DROP_MINUTES}m`, 'gc-interval 30s');
}

/** A set, and the rule that records a packet with a port in it. */
export function portRecord(name: ObjectName): { readonly set: NamedSet; readonly rule: string } {
  return {
    set: recordSet(name, 'ipv4_addr . ipv4_addr . inet_proto . inet_service'),
    rule: `meta l4proto { tcp, udp, sctp } update @${name} { ip saddr . ip daddr . meta l4proto . th dport counter }`,
  };
}

export const DROP_RECORD: { readonly sets: readonly NamedSet[]; readonly chains: readonly Chain[] } = {
  sets: [portRecord(DROP_SETS.withPort).set, recordSet(DROP_SETS.icmp, 'ipv4_addr . ipv4_addr')],
  chains: [
    {
      name: CHAIN,
      rules: [
        portRecord(DROP_SETS.withPort).rule,
        `icmp type echo-request update @${DROP_SETS.icmp} { ip saddr . ip daddr counter }`,
        // A failed update ends its rule, so the verdict needs a rule of its own.
        'drop',
      ],
    },
  ],
};
