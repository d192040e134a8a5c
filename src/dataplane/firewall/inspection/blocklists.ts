/** Finds the long chains of iptables in which programs such as fail2ban list the addresses that may not reach the host. Pure. */
import { type ChainTable, reachedFrom } from '../../../linux/firewall/iptables/iptables-text.ts';

/** The fewest rules of a blocklist. Rereading a shorter chain after each ban costs less than starting iptables-save. */
const RULES_MIN = 256;

/**
 * The long chains of the `filter` table that are reachable from INPUT but not from FORWARD, and jump to no other chain.
 */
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
