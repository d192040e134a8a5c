/**
 * The nftables chains and sets that refuse or retry a new connection, for the tables that choose among several servers.
 * Pure.
 */
import { type Chain, type NamedSet, regularChain } from '../../../../linux/firewall/nft/nft-description.ts';
import { expiringSet, IPV4_TCP } from '../../../../linux/firewall/nft/nft-text.ts';

/**
 * The chain that refuses a connection. TCP gets a reset, because the kernel limits the rate of ICMP errors,
 * but not of resets.
 */
export const REFUSE_CHAIN: Chain = regularChain('tsf-refuse', [
  'meta l4proto tcp reject with tcp reset',
  'reject',
]);

/**
 * How long a server's resets to a new connection are dropped. Linux retransmits a SYN after one second, and again by
 * the third second.
 */
const RETRY_TIME = '2s500ms';
const RETRIES_MAX = 65_536;
/** A client's address and port. */
const CLIENT = 'ipv4_addr . inet_service';

/** Matches the reset with which a server behind destination NAT refuses a connection. */
export const REFUSAL: string = `${IPV4_TCP} tcp sequence 0 tcp flags rst ct direction reply ct status dnat`;

export const RETRY_SETS: readonly NamedSet[] = [
  expiringSet('tsf-refused', CLIENT, RETRIES_MAX, 'timeout 10s'),
  expiringSet('tsf-retrying', CLIENT, RETRIES_MAX, `timeout ${RETRY_TIME}`),
];

/**
 * The chain that drops a server's first resets to a new connection, because the server may have stopped listening
 * before this host has learnt of it. The reset still ends the conntrack entry, so the client repeats its SYN, and a
 * server is chosen again.
 */
export const RETRY_CHAIN: Chain = regularChain('tsf-retry', [
  'ip daddr . tcp dport != @tsf-refused add @tsf-refused { ip daddr . tcp dport } add @tsf-retrying { ip daddr . tcp dport }',
  'ip daddr . tcp dport @tsf-retrying drop',
]);
