/** Recognises firewalld and ufw by their chains, and finds the firewalld zone that gets a packet. Pure. */
import type { Obstacle } from '../../api/problems/closed-ports.ts';
import type { BaseChain } from '../../dataplane/firewall/inspection/base-chains.ts';
import type { Drop } from '../../dataplane/firewall/inspection/evaluator.ts';
import { matchPacket, type Packet } from '../../dataplane/firewall/inspection/packet-match.ts';
import type { ForeignRule } from '../../dataplane/firewall/rules/foreign/foreign-rule.ts';

/** The chain of a zone or a policy, with nftables and with firewalld's iptables backend. Version 2.5 adds `_to_HOST`. */
const FIREWALLD_CHAIN = /^(filter_)?IN_(.+?)(?:_to_HOST)?$/;
/** The chains that come before a zone's open ports, and those of policies. */
const FIREWALLD_OVERRIDE = /_(pre|deny)$|^filter_IN_policy_/;
/** The chains between firewalld's base chain and its zones. */
const FIREWALLD_DISPATCH = /^(filter_)?INPUT_(ZONES|ZONES_SOURCE|POLICIES|dispatch)$/;
const UFW_RULES = /^ufw6?-user-input$/;
const UFW_DEFAULT = /^ufw6?-reject-input$/;

interface ZoneRule extends ForeignRule {
  readonly zone: string;
}

/**
 * Says which firewall, zone or rule a drop belongs to. `isSenderKnown` is false if the packet's source only
 * stands in for a host that will join.
 */
export function obstacleOf(drop: Drop, packet: Packet, isSenderKnown: boolean): Obstacle {
  const { base, chain, rule, place } = drop;
  const zones = zoneRules(base, base.name, new Set());
  const match = ({ conditions }: ZoneRule): string => matchPacket(conditions, { ...packet, isForHost: true });
  const zone = zones.find((each) => match(each) === 'yes')?.zone;
  if (zone !== undefined) {
    if (FIREWALLD_OVERRIDE.test(chain ?? '')) return { kind: 'firewalld-rule', rule };
    const possible = zones.filter((each) => hasSource(each) && (!isSenderKnown || match(each) === 'maybe'));
    const sourceZones = new Set(possible.map((each) => each.zone).filter((other) => other !== zone));
    return { kind: 'firewalld', zone, sourceZones: [...sourceZones] };
  }
  const hasUfw = rulesIn(base, base.name).some((each) => UFW_DEFAULT.test(targetOf(each)));
  if (hasUfw && (chain === null || UFW_DEFAULT.test(chain))) return { kind: 'ufw', isDenied: false };
  if (UFW_RULES.test(chain ?? '')) return { kind: 'ufw', isDenied: true };
  return { kind: 'rule', rule, place };
}

/** The source addresses and ranges that the rules of a base chain name, also in the chains that it leads to. */
export function namedSources(base: BaseChain): readonly string[] {
  const chains = new Set([base.name]);
  const sources = new Set<string>();
  for (const chain of chains)
    for (const rule of rulesIn(base, chain)) {
      chains.add(targetOf(rule));
      for (const { field, values } of rule.conditions)
        if (field === 'src') for (const value of values ?? []) sources.add(value);
    }
  return [...sources];
}

/** The rules that send packets to firewalld's zones, in the order in which a packet meets them. */
function zoneRules(base: BaseChain, chain: string, seen: Set<string>): readonly ZoneRule[] {
  if (seen.has(chain)) return [];
  seen.add(chain);
  return rulesIn(base, chain).flatMap((rule) => {
    const target = targetOf(rule);
    if (FIREWALLD_DISPATCH.test(target)) return zoneRules(base, target, seen);
    const [, prefix = '', zone] = FIREWALLD_CHAIN.exec(target) ?? [];
    // Tell a zone from a policy for the host: only a zone also has a chain for forwarded packets (FWD, or FWDI in
    // firewalld 0.8).
    const isZone = ['FWD', 'FWDI'].some((kind) => base.rulesOf(`${prefix}${kind}_${zone}`) !== undefined);
    return zone !== undefined && isZone ? [{ ...rule, zone }] : [];
  });
}

function hasSource({ conditions }: ForeignRule): boolean {
  return conditions.some(({ field }) => field === 'src' || field === 'sender');
}

function rulesIn(base: BaseChain, chain: string): readonly ForeignRule[] {
  return [...(base.rulesOf(chain) ?? [])];
}

/** The chain to which a rule leads; empty if there is none. */
function targetOf({ action }: ForeignRule): string {
  return action.kind === 'jump' || action.kind === 'goto' ? action.chain : '';
}
