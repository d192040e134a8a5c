/**
 * The rules that record the TCP connections that the local containers of an enforced network have opened to other hosts. Pure.
 *
 * A client that also listens on its source port has the same sockets as a server. Once conntrack has lost the
 * connection, only this record keeps the agent from mistaking the client for the server
 * (dataplane/firewall/mid-stream/client-evidence.ts).
 *
 * Only the container's own SYN with the same addresses and ports creates a record, and a server sends no such SYN. So
 * the server of a forbidden connection cannot use a record to pass for its client. A record also permits nothing by
 * itself: the policy still checks each packet, with that container as the client. There is one gap: if an old record
 * comes back after a flush, as from a saved ruleset, a connection opened during that flush with the very same addresses
 * and ports counts as the recorded one.
 */
import { OPENED_SETS, RECORDS_MAX } from '../../dataplane/firewall/rules/common/mid-stream.ts';
import { nftName } from '../../linux/firewall/interface-names.ts';
import {
  type Chain,
  type NamedSet,
  type ObjectName,
  regularChain,
} from '../../linux/firewall/nft/nft-description.ts';
import { expiringSet } from '../../linux/firewall/nft/nft-text.ts';

/** The key of a connection, read from a packet of its client and from one of its server. */
const FROM_CLIENT = 'ip saddr . ip daddr . tcp sport . tcp dport';
const FROM_SERVER = 'ip daddr . ip saddr . tcp dport . tcp sport';
/** How long a record outlasts an unanswered SYN, or the end of its connection. */
const LINGER = '2s';

/**
 * The set of a network's opened connections. Each network has its own, so that its records are deleted with the set
 * when the policy is no longer enforced: no rule would then be left to expire them.
 */
export function openedSet(networkId: string): NamedSet {
  const type = 'ipv4_addr . ipv4_addr . inet_service . inet_service';
  const set = expiringSet(setOf(networkId), type, RECORDS_MAX, 'timeout 30d', `gc-interval ${LINGER}`);
  return { ...set, isCarriedOver: true };
}

/** The chain that keeps the records of one network, and the rule that leads to it. Neither has a verdict. */
export function openingRules(
  networkId: string,
  bridge: string,
): { readonly chain: Chain; readonly jump: string } {
  const set = setOf(networkId);
  const isRecorded = (key: string): string => `${key} @${set}`;
  const keep = (key: string): string => `update @${set} { ${key} }`;
  const expireSoon = (key: string): string => `update @${set} { ${key} timeout ${LINGER} }`;
  const isLeaving = `iifname ${nftName(bridge)} oifname != ${nftName(bridge)}`;
  const chain = regularChain(`tsf-opening-${networkId}`, [
    // Create the record with the full timeout and only then shorten it: a saved ruleset does not load if an element
    // expires later than its own timeout allows.
    `tcp flags syn / syn,ack ${isLeaving} ${keep(FROM_CLIENT)} ${expireSoon(FROM_CLIENT)}`,
    `tcp flags syn,ack / syn,ack ${isRecorded(FROM_SERVER)} ${keep(FROM_SERVER)}`,
    // From the client, only a RST ends the record: after its FIN it may still wait for a long response.
    `tcp flags rst ${isRecorded(FROM_CLIENT)} ${expireSoon(FROM_CLIENT)}`,
    `tcp flags fin,rst ${isRecorded(FROM_SERVER)} ${expireSoon(FROM_SERVER)}`,
  ]);
  return { chain, jump: `tcp flags fin,syn,rst jump ${chain.name}` };
}

function setOf(networkId: string): ObjectName {
  return `${OPENED_SETS}${networkId}`;
}
