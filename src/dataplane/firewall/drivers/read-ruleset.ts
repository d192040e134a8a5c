/** Reads all firewall rules of this host, whichever program wrote them, as input for evaluator.ts. */
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, output } from '../../../linux/firewall/exec.ts';
import { saveIptables } from '../../../linux/firewall/iptables/iptables-save.ts';
import { IPTABLES, NO_CHAINS } from '../../../linux/firewall/iptables/iptables-text.ts';
import { IPTABLES_VARIANTS, type Ruleset } from '../inspection/evaluator.ts';
import { parseRuleset } from '../inspection/ruleset.ts';
import { usedVariant } from '../rules/iptables/iptables-variant.ts';

/** All rules that a packet meets on this host. Throws a TsflannelError if a tool is missing or fails. */
export async function readRuleset(run: Exec, family: Family): Promise<Ruleset> {
  const [nftables, usual, variants] = await Promise.all([
    output(run, ['nft', '--terse', 'list', 'ruleset']),
    saveIptables(run, family),
    saveVariants(run, family),
  ]);

  const rules = parseRuleset(nftables, [usual.text, ...variants], usual.nativeTables);

  // Report missing iptables features only if the default variant is in use. If Docker or the kubelet uses the
  // other variant, the agent does too.
  const used = usedVariant(rules.iptables, (tables) => tables.get('filter') ?? NO_CHAINS);
  return usual.lacks !== null && used === rules.iptables[0] ? { ...rules, lacks: usual.lacks } : rules;
}

/**
 * The output of iptables-save for both variants, legacy and nft; empty for one that is not installed. Plain
 * `iptables-save` shows only one, and other programs may use the other.
 */
export function saveVariants(run: Exec, family: Family): Promise<readonly string[]> {
  const tools = IPTABLES_VARIANTS.slice(1).map((variant) => `${IPTABLES[family]}${variant}-save`);
  return Promise.all(tools.map((tool) => output(run, [tool]).catch(() => '')));
}
