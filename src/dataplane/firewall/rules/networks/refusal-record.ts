/**
 * Records the refused TCP connections of named networks in an nftables set for `tsflannel connections`, because
 * conntrack forgets them at once. The rule costs other TCP packets two comparisons, whereas a permanent listener for
 * conntrack's events would cost a netlink message for every connection of the host. Pure.
 */
import type { NamedSet } from '../../../../linux/firewall/nft/nft-description.ts';
import { IPV4_TCP } from '../../../../linux/firewall/nft/nft-text.ts';
import { PROBE_PORT_RANGE } from '../../../../linux/probes/probe-ports.ts';
import { recordSet } from '../common/drop-record.ts';

export const REFUSAL_SET = 'tsf-refusals';

/** Matches the RST that refuses a SYN. Such an RST has the sequence number 0 (RFC 9293, 3.10.7.1). */
const IS_REFUSAL = `${IPV4_TCP} tcp sequence 0 tcp flags rst tcp dport != ${PROBE_PORT_RANGE} ct direction reply`;
/** The client, the server and its port, and the address and port to which the client has connected. */
const KEY = 'ip daddr . ip saddr . tcp sport . ct original ip daddr . ct original proto-dst';

/** The set of refusals, and the rule that fills it, which belongs in the forward hook. */
export const REFUSAL_RECORD: { readonly set: NamedSet; readonly rule: string } = {
  set: recordSet(REFUSAL_SET, 'ipv4_addr . ipv4_addr . inet_service . ipv4_addr . inet_service'),
  rule: `${IS_REFUSAL} update @${REFUSAL_SET} { ${KEY} counter }`,
};
