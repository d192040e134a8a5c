/**
 * The chain that drops packets between networks and records them, for `tsflannel connections`: a dropped packet never enters
 * conntrack. Only dropped packets reach the chain, so it costs other traffic nothing. Pure.
 */
import type { Chain, NamedSet, ObjectName } from '../../../linux/firewall/nft-description.ts';
import { expiringSet } from '../../../linux/firewall/nft-text.ts';

/** The keys are source, destination, protocol and destination port. ICMP has only the first two. */
export const DROP_SETS = { withPort: 'tsf-dropped', icmp: 'tsf-dropped-icmp' } as const;
/** The size of each set. When it is full, packets with further keys are dropped without a record. */
export const DROPS_MAX = 1_024;
/** How long a key stays after its last packet. */
export const DROP_MINUTES = 1;

const CHAIN = 'tsf-record-and-drop';
export const RECORD_AND_DROP: string = `goto ${CHAIN}`;

function recordSet(name: ObjectName, type: string): NamedSet {
  return expiringSet(name, type, DROPS_MAX, `timeout ${DROP_MINUTES}m`, 'gc-interval 30s');
}

export const DROP_RECORD: { readonly sets: readonly NamedSet[]; readonly chains: readonly Chain[] } = {
  sets: [
    recordSet(DROP_SETS.withPort, 'ipv4_addr . ipv4_addr . inet_proto . inet_service'),
    recordSet(DROP_SETS.icmp, 'ipv4_addr . ipv4_addr'),
  ],
  chains: [
    {
      name: CHAIN,
      rules: [
        `meta l4proto { tcp, udp, sctp } update @${DROP_SETS.withPort} { ip saddr . ip daddr . meta l4proto . th dport counter }`,
        `icmp type echo-request update @${DROP_SETS.icmp} { ip saddr . ip daddr counter }`,
        // A failed update ends its rule, so the verdict needs a rule of its own.
        'drop',
      ],
    },
  ],
};
