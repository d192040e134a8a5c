/**
 * The rules that keep a forbidden TCP connection from going on after a flush of the firewall. Pure.
 *
 * If conntrack has missed the start of a connection, it picks the connection up mid-stream, and takes the sender of
 * the next packet for the client. If that is the server, the true client's packets would pass as replies. So where
 * only one side may connect, a mid-stream packet from that side creates a conntrack entry only if it has a client's
 * usual ports (from an ephemeral port to a non-ephemeral one), or goes to a port to which its sender has sent a SYN.
 * Accepted or not, the packet is recorded, and the agent checks the decision against the sockets
 * (mid-stream/mid-stream-keeper.ts).
 *
 * The base chains have the type nat, so they see only the first packet of an entry and cost later packets nothing.
 */
import type { Cidr } from '../../../../lib/net/cidr.ts';
import type { Family } from '../../../../lib/net/ip.ts';
import type { Stage } from '../../../../linux/firewall/hooks.ts';
import {
  baseChain,
  type Chain,
  type NamedSet,
  type ObjectName,
  type Recheck,
  regularChain,
  type Table,
} from '../../../../linux/firewall/nft/nft-description.ts';
import { expiringSet, FAMILY_WORDS } from '../../../../linux/firewall/nft/nft-text.ts';

/** The lowest port that Linux gives to clients by default. */
export const CLIENT_PORT_MIN = 32_768;
const USUAL_PORTS = `tcp sport >= ${CLIENT_PORT_MIN} tcp dport < ${CLIENT_PORT_MIN}`;

/** The packets that the agent has to check, by source, destination, source port and destination port. */
export const MID_STREAM_SET = 'tsf-picked-up';
/** How long such a packet stays recorded. */
export const MID_STREAM_SECONDS = 10;
/** The SYNs with unusual ports, by client, server and the server's port. */
export const SYN_SET = 'tsf-seen-syns';
/**
 * The prefix of the sets of connections that local containers have opened under a policy, with the keys of
 * `MID_STREAM_SET`.
 */
export const OPENED_SETS = 'tsf-opened-';
/** The size of each set. Further packets are not recorded. */
export const RECORDS_MAX = 4_096;

const CHECK_CHAIN = 'tsf-clients-only';
/** The verdict for a packet whose recipient must not connect to its sender. Its table needs `clientCheck`. */
export const CLIENTS_ONLY: string = `goto ${CHECK_CHAIN}`;

const NEEDS_NO_CHECK: readonly string[] = [
  `tcp flags syn ${USUAL_PORTS} accept`,
  'meta l4proto != tcp accept',
  // The reset of a `reject` rule passes NAT chains with the entry of the packet that it refuses.
  'ct direction reply accept',
  // Only a client sends to the address that NAT translates, so such a packet is not the server's.
  'ct status dnat accept',
];

/** A base chain whose `rules` choose the packets that get the verdict `CLIENTS_ONLY`. */
export function midStreamChain(
  stage: Stage,
  rules: readonly string[],
  name: ObjectName = 'tsf-pickups',
): Chain {
  return baseChain(name, stage, [...NEEDS_NO_CHECK, ...rules]);
}

/** The chain behind `CLIENTS_ONLY`, with its sets. */
export function clientCheck(family: Family): Pick<Table, 'sets' | 'chains'> {
  const { ip, type } = FAMILY_WORDS[family];
  const synKey = `${ip} saddr . ${ip} daddr . tcp dport`;
  const synType = `${type} . ${type} . inet_service`;
  const midStreamExpiry = [`timeout ${MID_STREAM_SECONDS}s`, `gc-interval ${MID_STREAM_SECONDS / 2}s`];
  const sets: readonly NamedSet[] = [
    { ...expiringSet(SYN_SET, synType, RECORDS_MAX, 'timeout 30d', 'gc-interval 1h'), isCarriedOver: true },
    expiringSet(MID_STREAM_SET, `${synType} . inet_service`, RECORDS_MAX, ...midStreamExpiry),
  ];
  const chain = regularChain(CHECK_CHAIN, [
    // The verdicts have rules of their own, because updating a full set fails and skips the rest of its rule.
    `tcp flags syn update @${SYN_SET} { ${synKey} }`,
    'tcp flags syn accept',
    recordMidStream(family),
    `${USUAL_PORTS} accept`,
    `${synKey} @${SYN_SET} accept`,
    'drop',
  ]);
  return { sets, chains: [chain] };
}

/** The statement that records a packet for the agent. */
export function recordMidStream(family: Family): string {
  const { ip } = FAMILY_WORDS[family];
  return `update @${MID_STREAM_SET} { ${ip} saddr . ${ip} daddr . tcp sport . tcp dport }`;
}

/**
 * The conntrack entries to check again after a table's mid-stream chain for these ranges was missing
 * (drivers/rechecker.ts).
 */
export function midStreamRechecks(ranges: readonly Cidr[]): readonly Recheck[] {
  return ranges.map((range) => ({ kind: 'mid-stream', range }));
}
