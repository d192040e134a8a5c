/**
 * The nftables sets in which the kernel records connection attempts that a policy may deny. The records persist while
 * no agent runs. Pure.
 */
import { DENIAL_DAYS } from '../../config/limits.ts';
import { type Chain, type NamedSet, regularChain } from '../../linux/firewall/nft/nft-description.ts';
import { expiringSet } from '../../linux/firewall/nft/nft-text.ts';

export const POLICY_TABLE = 'tsflannel-policy';
/** The size of each set. */
export const ATTEMPTS_MAX = 8_192;

const EXPIRY = [`timeout ${DENIAL_DAYS}d`, 'gc-interval 1h'];

export const ATTEMPT_RECORD: { readonly sets: readonly NamedSet[]; readonly chain: Chain } = {
  sets: [
    expiringSet('tsf-attempts', 'ipv4_addr . ipv4_addr . inet_proto . inet_service', ATTEMPTS_MAX, ...EXPIRY),
    // Pings have their own set, because `tsf-attempts` would read each ping's checksum as a port.
    expiringSet('tsf-pings', 'ipv4_addr . ipv4_addr', ATTEMPTS_MAX, ...EXPIRY),
  ],
  chain: regularChain('tsf-record', [
    'ip protocol { tcp, udp, sctp } update @tsf-attempts { ip saddr . ip daddr . ip protocol . th dport counter }',
    'icmp type echo-request update @tsf-pings { ip saddr . ip daddr counter }',
  ]),
};
