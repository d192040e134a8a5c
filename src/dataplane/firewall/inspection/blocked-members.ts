/** Finds a member that DOCKER-USER's final drop keeps from the pods, because an accept would skip a filter. Pure. */
import type { BlockedMember } from '../../../api/problems/pod-firewall.ts';
import { IPTABLES, NO_CHAINS } from '../../../linux/firewall/iptables/iptables-text.ts';
import { IPTABLES_VARIANTS } from '../../../linux/firewall/iptables/iptables-variant.ts';
import { type FirewallFamily, familyOf, memberAddresses } from '../rules/config.ts';
import { memberAccepts, POD_CHAIN } from '../rules/iptables/pod-chain.ts';
import type { Ruleset } from './evaluator.ts';
import { blockingRules } from './peer-drops.ts';
import { anyPodIn } from './samples.ts';

/** How many members are tried. Those of a larger cluster are usually permitted by their range. */
const MEMBERS_TRIED_MAX = 16;

export function findBlockedMember(
  rules: Ruleset,
  family: FirewallFamily,
  bridge: string,
): BlockedMember | null {
  const variant = rules.iptables.findIndex((tables) => tables.get('filter')?.has(POD_CHAIN));
  const table = rules.iptables[variant]?.get('filter') ?? NO_CHAINS;
  const accepts = memberAccepts(table, { ranges: [family.network], bridges: [bridge] });
  if (accepts === null || accepts.skippedFilter === null) return null;

  const tool = IPTABLES[familyOf(family)] + IPTABLES_VARIANTS[variant];
  const others = memberAddresses(family).filter((address) => address !== family.tunnelEndpoint?.ip);
  for (const member of others.slice(0, MEMBERS_TRIED_MAX)) {
    const sample = {
      src: member,
      dst: anyPodIn(family.subnet),
      in: null,
      out: bridge,
      state: 'new',
    } as const;
    const [drop] = blockingRules(rules, ['forward'], sample);
    if (drop === undefined || / -A FORWARD /.test(drop)) continue;
    const { chain, index } = accepts.place;
    const insertion = `${tool} -I ${chain} ${index + 1}`;
    return {
      drop,
      filter: `${tool} ${accepts.skippedFilter.text}`,
      member,
      range: family.network,
      insertion,
    };
  }
  return null;
}
