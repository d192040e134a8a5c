/** Presents the chains of iptables and of nftables alike, as parsed rules. Pure. */
import type { RulePlace } from '../../../api/problems/rule-place.ts';
import type { Family } from '../../../lib/net/ip.ts';
import type { ChainTable } from '../../../linux/firewall/iptables/iptables-text.ts';
import type { NftChain } from '../../../linux/firewall/nft/nft-chains.ts';
import type { ForeignRule } from '../rules/foreign/foreign-rule.ts';
import { parseIptablesBranches } from '../rules/foreign/iptables-rule.ts';
import { parseNftRule } from '../rules/foreign/nft-rule.ts';
import { ROUTING_TABLE } from '../rules/routing-table.ts';
import { isBridgeDispatch } from './docker-nftables.ts';

/** A chain at which packets enter a table. */
export interface BaseChain {
  readonly table: string;
  readonly name: string;
  /** The prefix that names the table when a message quotes a rule, such as "iptables -t filter ". */
  readonly label: string;
  /** The text of the chain's policy; null if the policy accepts. */
  readonly dropPolicy: string | null;
  /** The rules of any chain of the table; undefined if there is no such chain. */
  readonly rulesOf: (chain: string) => Iterable<ForeignRule> | undefined;
  /** The position of a rule in any chain of the table; without `rule`, that of the chain's policy. */
  readonly placeOf: (chain: string, rule?: string) => RulePlace;
}

export function iptablesBase(table: string, chains: ChainTable, name: string, tool = 'iptables'): BaseChain {
  const dropPolicy = chains.get(name)?.policy === 'DROP' ? `-P ${name} DROP` : null;
  const rulesOf: BaseChain['rulesOf'] = (chain) => {
    const lines = chains.get(chain)?.rules;
    return lines && parseLazily(lines, parseIptablesBranches);
  };
  const placeOf: BaseChain['placeOf'] = (chain, rule) => ({
    tool,
    table,
    chain,
    index: indexOf(rule, chains.get(chain)?.rules),
  });
  return { table, name, label: `iptables -t ${table} `, dropPolicy, rulesOf, placeOf };
}

/**
 * The base chains of a hook, without those of tsflannel's own tables, which the agent keeps correct.
 * tsflannel's routing filter is included, because it is meant to drop some traffic, such as that between
 * LANs.
 */
export function nftBases(chains: readonly NftChain[], hook: string, version: Family): readonly BaseChain[] {
  const families = ['inet', version === 6 ? 'ip6' : 'ip'];
  const isEvaluated = (table: string): boolean => table === ROUTING_TABLE || !/^tsflannel(-|$)/.test(table);
  const bases = chains.filter(
    (chain) => chain.hook === hook && families.includes(chain.family) && isEvaluated(chain.table),
  );
  return bases.map(({ family, table, name, policy }) => {
    const siblings = chains.filter((chain) => chain.family === family && chain.table === table);
    const byName = new Map(siblings.map((chain) => [chain.name, chain.rules]));
    const dropPolicy = policy === 'drop' ? `chain ${name} policy drop` : null;
    const rulesOf: BaseChain['rulesOf'] = (chain) => {
      const lines = byName.get(chain);
      return lines && parseLazily(lines, (line) => (isBridgeDispatch(table, line) ? [] : parseNftRule(line)));
    };
    const placeOf: BaseChain['placeOf'] = (chain, rule) => ({
      tool: 'nft',
      table: `${family} ${table}`,
      chain,
      index: indexOf(rule, byName.get(chain)),
    });
    return { table, name, label: `nft ${family} ${table}: `, dropPolicy, rulesOf, placeOf };
  });
}

function indexOf(rule: string | undefined, lines: readonly string[] = []): number | null {
  return rule === undefined ? null : lines.indexOf(rule);
}

const parsedChains = new WeakMap<readonly string[], (readonly ForeignRule[])[]>();

/** Parses each line once, and only when a packet reaches it. Docker has several for each network and container. */
function* parseLazily(
  lines: readonly string[],
  parse: (line: string) => readonly ForeignRule[],
): Iterable<ForeignRule> {
  const parsed = parsedChains.getOrInsert(lines, []);
  for (const [index, line] of lines.entries()) {
    parsed[index] ??= parse(line);
    yield* parsed[index];
  }
}
