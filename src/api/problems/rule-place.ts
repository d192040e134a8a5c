/** The commands that put an accept before a drop in a firewall of plain nftables or iptables rules. */
import type { Family } from '../../lib/net/ip.ts';
import { commandWord } from './definition.ts';

/** Where to insert an accept rule: directly before the dropping rule, so that all earlier rules still apply. */
export interface RulePlace {
  /** `nft`, or a command such as `ip6tables-legacy`. */
  readonly tool: string;
  /** The table. In nftables it includes the family: `inet filter`. */
  readonly table: string;
  readonly chain: string;
  /** The number of rules before the drop; null if the chain's policy drops. */
  readonly index: number | null;
}

/** The start of the iptables command that adds a rule at this place. */
export function iptablesPosition(place: RulePlace): string {
  const chain = commandWord(place.chain, 'CHAIN');
  const table = place.table === 'filter' ? '' : ` -t ${place.table}`;
  const position = place.index === null ? `-A ${chain}` : `-I ${chain} ${place.index + 1}`;
  return `${place.tool} -w${table} ${position}`;
}

/** The start of the nft command that adds a rule at this place. */
export function nftPosition(place: RulePlace): string {
  const chain = [...place.table.split(' '), place.chain].map((name) => commandWord(name, 'NAME')).join(' ');
  return place.index === null ? `nft add rule ${chain}` : `nft insert rule ${chain} index ${place.index}`;
}

export function keepAdvice({ tool }: RulePlace): string {
  const family: Family = tool.startsWith('ip6') ? 6 : 4;
  const file = tool === 'nft' ? '/etc/nftables.conf' : `/etc/iptables/rules.v${family}`;
  return `To keep these rules, add them before the drop in your firewall's file, such as ${file}.`;
}
