/**
 * The nftables table that hands DNS queries of containers to the agent, for one address family, as text for `nft -f`. Pure.
 *
 * The kernel copies a query to the agent and drops it, but only while its resolver is in the set `resolvers`. Only heartbeat
 * packets of the agent put a resolver there, each for a second. So if the agent is killed or hangs, queries reach their
 * resolver again. The agent sends a query that is not about its names on to the resolver, as the container wrote it.
 *
 * Nothing listens on a port, and the host's INPUT rules do not apply. Connection tracking sees only what leaves for a
 * resolver, so a container that keeps its socket gets answers from both the agent and the resolver.
 */
import { baseChain, block, dropTable, FAMILY_WORDS } from '../firewall/nft-text.ts';
import { type Cidr, cidrFamily } from '../net/cidr.ts';
import { type Family, type Ip, ipFamily } from '../net/ip.ts';

export const NAMES_TABLE = 'tsflannel-names';
/** The nflog group by which DNS queries reach the agent. */
export const LOG_GROUP = 6473;
/** The firewall mark on packets of the agent. Probes have the other values of the same bits. */
export const NAMES_MARK = 0x3000_0000;
/** Destination ports of the agent's packets to the kernel: they put their source address into the set, or take it out. */
export const INTERCEPT_PORT = 1;
export const RELEASE_PORT = 2;
/** The destination port that a query of this host gets once the agent has its copy, so that prerouting drops it. */
const DISCARD_PORT = 9;

/** The chain's priority: after forged sources are dropped, before connections are tracked. */
const PRIORITY = 'raw - 5';
const LOOPBACK = { 4: '127.0.0.1', 6: '::1' } as const;
const RESOLVERS_MAX = 64;

/** Removes the table of one family, whether it is there or not. */
export function noNamesRuleset(family: Family): string {
  return dropTable(FAMILY_WORDS[family].ip, NAMES_TABLE);
}

/** The nft command that adds resolvers of one family to the set. Sent in the table's transaction, so it applies at once. */
export function addResolvers([first, ...others]: readonly Ip[]): string {
  if (first === undefined) return '';
  const set = `${FAMILY_WORDS[ipFamily(first)].ip} ${NAMES_TABLE} resolvers`;
  return `add element ${set} { ${[first, ...others].join(', ')} }\n`;
}

/**
 * Puts the table in place of an earlier one, in one transaction. `subnets` are those of one family that this host's
 * containers may be in.
 */
export function namesRuleset(subnets: readonly [Cidr, ...Cidr[]], engineAsksAsHost: boolean): string {
  const family = cidrFamily(subnets[0]);
  const { ip, type } = FAMILY_WORDS[family];
  const mark = `0x${NAMES_MARK.toString(16)}`;
  const ours = `meta mark & ${mark} == ${mark}`;
  const query = `udp dport 53 ${ip} daddr @resolvers`;
  const take = `log group ${LOG_GROUP} drop`;
  const set = block('set resolvers', [
    `type ${type}`,
    `size ${RESOLVERS_MAX}`,
    'flags dynamic,timeout',
    'timeout 1s',
  ]);
  const prerouting = baseChain('prerouting', 'filter', 'prerouting', PRIORITY, [
    // Every packet of the host passes this chain, and most leave at its first rule.
    'meta l4proto != udp accept',
    ...(engineAsksAsHost ? [`${ours} udp dport ${DISCARD_PORT} drop`] : []),
    `${ours} accept`,
    ...subnets.map((subnet) => `${query} ${ip} saddr ${subnet} ${take}`),
    // Programs of this host ask a resolver on loopback, and so does Docker for containers on networks of their own.
    `${query} iifname "lo" ${take}`,
  ]);
  const output = baseChain('output', 'filter', 'output', PRIORITY, [
    `${ours} udp dport ${INTERCEPT_PORT} update @resolvers { ${ip} saddr } drop`,
    `${ours} udp dport ${RELEASE_PORT} update @resolvers { ${ip} saddr timeout 10ms } drop`,
    `${ours} udp sport 53 notrack`,
  ]);
  // A drop in the output hook would make the engine's send fail, so its query is led to loopback and dropped there. Packets
  // of other users, and marked ones, are left alone: the agent's copy would not meet the same rules and routes.
  const discard = `notrack meta mark set ${mark} udp dport set ${DISCARD_PORT} ${ip} daddr set ${LOOPBACK[family]}`;
  const engine = baseChain('engine', 'route', 'output', PRIORITY, [
    `${query} meta skuid 0 meta mark 0 oifname != "lo" log group ${LOG_GROUP} ${discard}`,
  ]);
  const blocks = [set, prerouting, output, ...(engineAsksAsHost ? [engine] : [])];
  return `${noNamesRuleset(family)}table ${ip} ${NAMES_TABLE} {\n${blocks.join('\n')}}\n`;
}
