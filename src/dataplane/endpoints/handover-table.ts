/**
 * The nftables table that lets a busy peer move to another endpoint. WireGuard takes the source of every packet as the
 * peer's endpoint, so packets in flight undo a move at once. For a moment, the table rewrites packets from the old
 * endpoint to look as if they came from the new one. The kernel times the rewriting out, even if the agent dies.
 * Pure.
 */

import { FAMILIES, ipFamily } from '../../lib/net/ip.ts';
import { INPUT } from '../../linux/firewall/hooks.ts';
import { baseChain, type NamedSet, type Table } from '../../linux/firewall/nft/nft-description.ts';
import { FAMILY_WORDS } from '../../linux/firewall/nft/nft-text.ts';
import type { Move } from './peer-search.ts';

export const HANDOVER_TABLE = 'tsflannel-handover';
/**
 * How long a handover lasts. That is longer than any round trip, after which the peer has moved too and
 * nothing is in flight to the old endpoint.
 */
export const HANDOVER_MS = 2_000;
/** Matches WireGuard's data messages only, because endpoint probes have to keep their source. */
const IS_DATA = '@th,64,8 0x4';

export function handoverTables(moves: readonly Pick<Move, 'from' | 'to'>[], port: number): readonly Table[] {
  if (moves.length === 0) return [];
  const sets = FAMILIES.map(
    (family): NamedSet => ({
      name: `tsf-leaving-${family}`,
      declaration: [`type ${FAMILY_WORDS[family].type} . inet_service`, 'flags timeout'],
      elements: moves
        .filter(({ from }) => ipFamily(from.ip) === family)
        .map(({ from }) => `${from.ip} . ${from.port} timeout ${HANDOVER_MS}ms`),
    }),
  );
  const rules = moves.map(({ from, to }) => {
    const family = ipFamily(from.ip);
    const { ip } = FAMILY_WORDS[family];
    // A packet cannot be rewritten to another address family, so drop it in that case.
    const action = ipFamily(to.ip) === family ? `${ip} saddr set ${to.ip} udp sport set ${to.port}` : 'drop';
    return `${ip} saddr ${from.ip} udp sport ${from.port} udp dport ${port} ${IS_DATA} ${ip} saddr . udp sport @tsf-leaving-${family} ${action}`;
  });
  return [{ family: 'inet', sets, chains: [baseChain('tsf-input', INPUT.handover, rules)] }];
}
