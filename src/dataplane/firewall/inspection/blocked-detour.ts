/**
 * Finds a general drop in DOCKER-USER that hits pods because the agent cannot install its bypass for them
 * (the detour of pod-detour.ts). Pure.
 */
import type { BlockedDetour } from '../../../api/problems/pod-firewall.ts';
import { IPTABLES, NO_CHAINS } from '../../../linux/firewall/iptables/iptables-text.ts';
import { IPTABLES_VARIANTS } from '../../../linux/firewall/iptables/iptables-variant.ts';
import { type FirewallConfig, type FirewallFamily, familyOf, peerSources } from '../rules/config.ts';
import { type Condition, namesInterface } from '../rules/foreign/foreign-rule.ts';
import { POD_CHAIN, type Pods } from '../rules/iptables/pod-chain.ts';
import { planDetour } from '../rules/iptables/pod-detour.ts';
import type { Ruleset } from './evaluator.ts';

export function findBlockedDetour(
  { iptables }: Ruleset,
  config: FirewallConfig,
  family: FirewallFamily,
  bridge: string,
): BlockedDetour | null {
  const variant = iptables.findIndex((tables) => tables.get('filter')?.has(POD_CHAIN));
  const table = iptables[variant]?.get('filter') ?? NO_CHAINS;
  const pods: Pods = { ranges: [family.network], bridges: [bridge] };
  const detour = planDetour(table, pods);
  if (detour === null || detour.obstacle === null) return null;
  const interfaces = [bridge, ...peerSources(config, family).map(({ iface }) => iface)];
  const isHarmful = detour.drops.some((drop) => drop.conditions.every((one) => permitsAny(one, interfaces)));
  if (!isHarmful) return null;
  const tool = IPTABLES[familyOf(family)] + IPTABLES_VARIANTS[variant];
  return { drop: `${tool} ${detour.drops[0].text}`, obstacle: `${tool} ${detour.obstacle}` };
}

/** Whether a packet on one of the interfaces may meet the condition. */
function permitsAny({ field, values, isNegated }: Condition, interfaces: readonly string[]): boolean {
  if (field !== 'in' && field !== 'out') return true;
  return interfaces.some((iface) => values?.some((value) => namesInterface(value, iface)) !== isNegated);
}
