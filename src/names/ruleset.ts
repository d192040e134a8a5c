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
/**
 * The firewall mark on the packets that the agent's name service sends. Probe marks use other values of the same bits.
 */
export const NAMES_MARK = 0x3000_0000;
/**
 * The destination ports of the agent's control packets. Our rules add the packet's source address to the set of
 * intercepted resolvers (`INTERCEPT_PORT`), or remove it (`RELEASE_PORT`).
 */
export const INTERCEPT_PORT = 1;
export const RELEASE_PORT = 2;
/**
 * The destination port to which a query sent by this host is rewritten once the agent has a copy. The prerouting chain
 * drops marked packets to this port.
 */
const DISCARD_PORT = 9;

/** The priority of our nftables chains: after packets with forged sources are dropped, before connection tracking. */
const PRIORITY = 'raw - 5';
const LOOPBACK = { 4: '127.0.0.1', 6: '::1' } as const;
const RESOLVERS_MAX = 64;

/** The nft commands that remove the table of one family. They also succeed if the table does not exist. */
export function noNamesRuleset(family: Family): string {
  return dropTable(FAMILY_WORDS[family].ip, NAMES_TABLE);
}

/**
 * The nft command that adds resolvers of one family to the set of intercepted resolvers. It is sent in the transaction
 * that creates the table, so that interception starts at once.
 */
export function addResolvers([first, ...others]: readonly Ip[]): string {
  if (first === undefined) return '';
  const set = `${FAMILY_WORDS[ipFamily(first)].ip} ${NAMES_TABLE} resolvers`;
  return `add element ${set} { ${[first, ...others].join(', ')} }\n`;
}

/**
 * The nft commands that create or replace the table in one transaction. `subnets` are the subnets of one family that
 * this host's containers may be in.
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
    // Also intercept queries to a resolver on loopback: host programs send them, and Docker for user-defined networks.
    `${query} iifname "lo" ${take}`,
  ]);
  const output = baseChain('output', 'filter', 'output', PRIORITY, [
    `${ours} udp dport ${INTERCEPT_PORT} update @resolvers { ${ip} saddr } drop`,
    `${ours} udp dport ${RELEASE_PORT} update @resolvers { ${ip} saddr timeout 10ms } drop`,
    `${ours} udp sport 53 notrack`,
  ]);
  // Dropping Docker's query in the output hook would make its send fail, so the query is redirected to loopback and
  // dropped there. Marked packets and those of users other than root are left alone, because the copy that the agent
  // forwards would not match the same firewall rules and routes.
  const discard = `notrack meta mark set ${mark} udp dport set ${DISCARD_PORT} ${ip} daddr set ${LOOPBACK[family]}`;
  const engine = baseChain('engine', 'route', 'output', PRIORITY, [
    `${query} meta skuid 0 meta mark 0 oifname != "lo" log group ${LOG_GROUP} ${discard}`,
  ]);
  const blocks = [set, prerouting, output, ...(engineAsksAsHost ? [engine] : [])];
  return `${noNamesRuleset(family)}table ${ip} ${NAMES_TABLE} {\n${blocks.join('\n')}}\n`;
}
