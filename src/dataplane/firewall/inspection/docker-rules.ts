/**
 * Detects that Docker's own firewall rules are gone, as after a flush. Docker's API does not say whether Docker manages
 * rules at all (`--iptables=false`), so rules count as missing only if they were seen since Docker started. Pure.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { rulesOf } from '../../../linux/firewall/iptables/iptables-text.ts';
import { DEFAULT_BRIDGE } from '../../../runtime/names.ts';
import type { FirewallEngine } from '../rules/config.ts';
import type { KernelRules } from '../rules/foreign/kernel-rules.ts';
import { jumpsToDocker } from '../rules/iptables/iptables-filter.ts';

/** The places where Docker keeps rules: two tables of iptables, or its own table in nftables. */
export const RULE_PLACES = ['filter', 'nat', 'nftables'] as const;
type RulePlace = (typeof RULE_PLACES)[number];

/** Where Docker was seen to have rules since it last started. */
export interface SeenRules {
  /** Identifies that start of Docker: the id of the default network, which Docker recreates each time. */
  readonly run: string;
  readonly places: readonly RulePlace[];
}

/** Adds the rules that Docker has now to those seen before. Nothing changes while Docker is not responding. */
export function seeRules(
  before: SeenRules | null,
  engine: FirewallEngine | null,
  present: KernelRules,
): SeenRules | null {
  if (engine === null || engine.isStopped === true) return before;
  const run = defaultNetwork(engine)?.id ?? engine.version;
  const earlier = before?.run === run ? before.places : [];
  return {
    run,
    places: RULE_PLACES.filter((place) => earlier.includes(place) || hasRules(place, engine, present)),
  };
}

/** The problem of a running Docker that has lost rules. */
export function missingRules(
  seen: SeenRules | null,
  engine: FirewallEngine | null,
  present: KernelRules,
): readonly Problem[] {
  if (seen === null || engine === null || engine.isStopped === true) return [];
  // A table that iptables cannot list may still have the rules.
  const readable = seen.places.filter((place) => !present.tables.unreadable?.includes(place));
  if (readable.every((place) => hasRules(place, engine, present))) return [];
  return [problem('docker-rules-missing', {})];
}

/**
 * The bridges that Docker would protect with a FORWARD policy of DROP, as far as its rules and its networks name them.
 * Null if Docker would not set the policy, because it keeps no rules in iptables.
 */
export function bridgesBehindPolicy(
  seen: SeenRules | null,
  engine: FirewallEngine | null,
  { tables, docker }: KernelRules,
): readonly string[] | null {
  if (docker !== null || (seen !== null && !seen.places.includes('filter'))) return null;
  const inRules = [...rulesOf(tables.filter, 'FORWARD'), ...rulesOf(tables.filter, 'DOCKER-BRIDGE')].flatMap(
    (rule) => /^-A \S+ -o (\S+) -j DOCKER$/.exec(rule)?.[1] ?? [],
  );
  return [...inRules, ...(engine?.networks.flatMap(({ device }) => device ?? []) ?? [])];
}

function hasRules(place: RulePlace, engine: FirewallEngine, { tables, docker }: KernelRules): boolean {
  if (engine.firewallBackend === 'nftables') return place === 'nftables' && docker !== null;
  if (place === 'nat') return rulesOf(tables.nat, 'PREROUTING').some((rule) => rule.endsWith(' -j DOCKER'));
  return place === 'filter' && jumpsToDocker(tables.filter);
}

function defaultNetwork({ networks }: FirewallEngine): FirewallEngine['networks'][number] | undefined {
  return networks.find(({ name }) => name === DEFAULT_BRIDGE);
}
