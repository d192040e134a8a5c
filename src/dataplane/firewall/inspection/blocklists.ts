/** Finds the long chains of iptables in which programs such as fail2ban list the addresses that may not reach the host. Pure. */
import { type ChainTable, rulesOf } from '../../../linux/firewall/iptables/iptables-text.ts';

/** The fewest rules of a blocklist. Reading a shorter chain again costs less than starting the tool. */
const RULES_MIN = 256;

/** The long chains of the table `filter` that lead to no other, and that packets for the host meet but forwarded ones do not. */
export function hostBlocklists(filter: ChainTable): readonly string[] {
  const long = [...filter].filter(
    ([name, { policy, rules }]) =>
      policy === '-' && rules.length >= RULES_MIN && !name.startsWith('TSFLANNEL-'),
  );
  if (long.length === 0) return [];
  const forHost = reachedFrom(filter, 'INPUT');
  const forwarded = reachedFrom(filter, 'FORWARD');
  return long
    .map(([name]) => name)
    .filter((name) => forHost.has(name) && !forwarded.has(name) && reachedFrom(filter, name).size === 1);
}

/** The chains that packets can reach from `start`, including itself. */
function reachedFrom(table: ChainTable, start: string): ReadonlySet<string> {
  const reached = new Set([start]);
  for (const chain of reached)
    for (const rule of rulesOf(table, chain)) {
      const lastWord = rule.slice(rule.lastIndexOf(' ') + 1);
      if (table.has(lastWord)) reached.add(lastWord);
    }
  return reached;
}
