/**
 * Lists the source NAT rules of other programs, by following the iptables and nftables chains from the postrouting
 * hook. Pure.
 */
import type { Family } from '../../../lib/net/ip.ts';
import { NO_CHAINS } from '../../../linux/firewall/iptables/iptables-text.ts';
import { type Condition, type ForeignRule, UNKNOWN } from '../rules/foreign/foreign-rule.ts';
import type { HostSourceNat, NatRuntime, SourceNat } from '../rules/foreign/source-nat.ts';
import { type BaseChain, iptablesBase, nftBases } from './base-chains.ts';
import { nativeChains, type Ruleset } from './evaluator.ts';
import { namesDockerBridge } from './routing-zones.ts';

/** The limits of the search, which bound the work for chains that jump to each other many times. */
const DEPTH_MAX = 16;
const RULE_VISITS_MAX = 100_000;
/** The most exemptions that are followed. With more, any packet counts as exempt. */
const EXEMPTIONS_MAX = 256;

/** The names of each runtime's tables and chains. */
const RUNTIME_NAMES: readonly (readonly [name: RegExp, runtime: NatRuntime])[] = [
  [/^(DOCKER|docker-bridges$)/, 'docker'],
  [/^(NETAVARK|netavark$)/, 'podman'],
  [/^(CNI-|cni_)/, 'cni'],
  [
    /^(KUBE-|kube-|FLANNEL-|flannel-|cali-|calico$|CILIUM_|WEAVE|ANTREA-|OVN-|AWS-SNAT-|(IP|KIND)-MASQ)/,
    'kubernetes',
  ],
];
/** Matches the masquerade of flannel up to 0.19, which has no chain of its own. */
const FLANNEL_COMMENT = /comment "flanneld? masq"/;

/** What is known of the packets that arrive at a chain. */
type Incoming = Pick<SourceNat, 'conditions' | 'exemptions' | 'runtime'>;

interface Search {
  readonly base: BaseChain;
  readonly origin: SourceNat['origin'];
  readonly family: Family;
  readonly found: SourceNat[];
  visits: number;
}

/** Finds the source NAT of one family. The rules of the first variant of iptables get the origin `iptables`. */
export function findSourceNat(ruleset: Ruleset, family: Family): HostSourceNat {
  const search = (base: BaseChain, origin: Search['origin']): Search => ({
    base,
    origin,
    family,
    found: [],
    visits: 0,
  });
  // Drop duplicates: plain iptables-save prints the same tables as either its legacy or its nft variant.
  const all = ruleset.iptables.map((variant) => variant.get('nat') ?? NO_CHAINS);
  const tables = [...new Map(all.map((nat) => [JSON.stringify([...nat]), nat])).values()];
  const searches = [
    ...tables.map((nat, at) =>
      search(iptablesBase('nat', nat, 'POSTROUTING'), at === 0 ? 'iptables' : 'other-variant'),
    ),
    ...nftBases(nativeChains(ruleset), 'postrouting', family).map((base) => search(base, 'nft')),
  ];

  for (const each of searches)
    follow(
      each,
      each.base.name,
      { conditions: [], exemptions: [], runtime: runtimeNamed(each.base.table) },
      0,
    );

  return {
    rules: searches.flatMap(({ found }) => found),
    isComplete: ruleset.unreadable === undefined && searches.every(({ visits }) => visits <= RULE_VISITS_MAX),
  };
}

/**
 * Records the source NAT rules in a chain and in the chains that it jumps to. Returns the conditions under which
 * these chains accept a packet, which also exempt it from the calling chain's later rules.
 */
function follow(search: Search, chain: string, incoming: Incoming, depth: number): Incoming['exemptions'] {
  const { base, origin, family, found } = search;
  let { exemptions } = incoming;
  let accepts: Incoming['exemptions'] = [];

  for (const rule of base.rulesOf(chain) ?? []) {
    if (++search.visits > RULE_VISITS_MAX) break;
    const { action, text } = rule;
    if (action.kind === 'continue' || !isForFamily(rule, family)) continue;

    const conditions = [...incoming.conditions, ...rule.conditions.filter(({ field }) => field !== 'family')];
    const runtime = incoming.runtime ?? runtimeOf(rule);
    const here = { action, text, chain, origin, conditions, exemptions, runtime };

    let accepted: Incoming['exemptions'] = [];
    if (action.kind === 'snat') found.push(here);
    else if (action.kind === 'accept') accepted = [conditions];
    else if ('chain' in action && depth < DEPTH_MAX && base.rulesOf(action.chain) !== undefined)
      accepted = follow(search, action.chain, here, depth + 1);
    else if ('chain' in action || action.kind === 'unknown') {
      // A named map, or a target such as NETMAP, may translate or accept.
      found.push({ ...here, conditions: [...conditions, UNKNOWN] });
      accepted = [conditions];
    }

    // Ignore a container runtime's exemptions: they cover only its own containers, and there may be one for
    // each.
    if (runtime !== null) continue;
    accepts = joined(accepts, accepted);
    exemptions = joined(
      exemptions,
      action.kind === 'return' || action.kind === 'goto' ? [conditions] : accepted,
    );
  }
  return accepts;
}

function joined(known: Incoming['exemptions'], more: Incoming['exemptions']): Incoming['exemptions'] {
  if (more.length === 0) return known;
  return known.length + more.length > EXEMPTIONS_MAX ? [[]] : [...known, ...more];
}

function isForFamily({ conditions }: ForeignRule, family: Family): boolean {
  return conditions.every(
    ({ field, values, isNegated }) => field !== 'family' || values?.includes(`ipv${family}`) !== isNegated,
  );
}

function runtimeOf(rule: ForeignRule): NatRuntime | null {
  const { conditions, action, text } = rule;
  if ('chain' in action) return runtimeNamed(action.chain);
  if (FLANNEL_COMMENT.test(text)) return 'kubernetes';
  return action.kind === 'snat' && (namesDockerBridge(rule) || isHairpin(conditions)) ? 'docker' : null;
}

function runtimeNamed(name: string): NatRuntime | null {
  return RUNTIME_NAMES.find(([pattern]) => pattern.test(name))?.[1] ?? null;
}

/**
 * Whether a rule is for hairpin NAT: from a container to its own published port, or from the host to a published
 * port.
 */
function isHairpin(conditions: readonly Condition[]): boolean {
  const [src, dst, srcType] = ['src', 'dst', 'srcType'].map((wanted) =>
    conditions.find(({ field, isNegated }) => field === wanted && !isNegated)?.values?.join(),
  );
  const isOneAddress = src !== undefined && /^[^/]+(\/32|\/128)?$/.test(src);
  return srcType === 'local' || (isOneAddress && src === dst);
}
