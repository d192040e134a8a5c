/**
 * Finds the ports of this host that other programs' destination NAT passes on: published ports, Kubernetes' hostPorts and
 * NodePorts, and forwards to virtual machines. Pure. Rules that name no port, or look it up in a named map, are not found.
 */
import { PORT_MAX } from '../../config/limits.ts';
import { PORT_PROTOCOLS, type PortRange } from '../../config/ports.ts';
import { type BaseChain, iptablesBase, nftBases } from '../../dataplane/firewall/inspection/base-chains.ts';
import type { Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import { namesProtocol, parsePorts } from '../../dataplane/firewall/inspection/packet-match.ts';
import {
  type Action,
  type Condition,
  dnatTo,
  type ForeignRule,
} from '../../dataplane/firewall/rules/foreign/foreign-rule.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { rulesOf } from '../../linux/firewall/iptables/iptables-text.ts';
import { leadsToEndpoints } from '../../linux/firewall/kube-proxy.ts';
import { isOfIptables } from '../../linux/firewall/nft/nft-chains.ts';
import { admitsAnyClient, admitsExternalClients, type Exposure } from './nat-clients.ts';

export interface NatPort extends PortRange {
  /** Whether Docker or Podman has written the rule. */
  readonly isPublished: boolean;
  /** Whether the rule applies to external clients in general, and not only to a LAN or to certain sources. */
  readonly isExternal: boolean;
  /** The NAT target of the range's first port; null unless the rule names a single address. */
  readonly to: { readonly ip: Ip; readonly port: number } | null;
}

/** The limits of the search, which bound the work for chains that jump to each other many times. */
const DEPTH_MAX = 16;
const RULE_VISITS_MAX = 300_000;
const ALL_PORTS = PORT_PROTOCOLS.map((protocol): PortRange => ({ protocol, first: 1, last: PORT_MAX }));
/** Matches `TABLE CHAIN` for the chains of Docker and Podman. */
const OF_RUNTIME = /^(nat (DOCKER$|NETAVARK-)|docker-bridges |netavark )/;

/**
 * The ports that a ruleset forwards by destination NAT; null if there are too many rules to search. `addresses` are
 * this host's addresses, except loopback.
 */
export function natPorts(
  ruleset: Ruleset,
  addresses: readonly Ip[],
  exposure: Exposure,
): readonly NatPort[] | null {
  const found: NatPort[] = [];
  let visits = 0;

  function follow(
    base: BaseChain,
    chain: string,
    arriving: readonly PortRange[],
    isExternalChain: boolean,
    depth: number,
  ): void {
    if (depth > DEPTH_MAX || visits > RULE_VISITS_MAX) return;
    const isPublished = OF_RUNTIME.test(`${base.table} ${chain}`);
    for (const rule of base.rulesOf(chain) ?? []) {
      const { conditions } = rule;
      const action = actionOf(rule);
      visits++;
      const matched = conditions.reduce(matchedPorts, arriving);
      if (matched.length === 0 || !conditions.every((each) => admitsAnyClient(each, addresses))) continue;
      const isExternal = isExternalChain && conditions.every((each) => admitsExternalClients(each, exposure));
      if ('chain' in action) follow(base, action.chain, matched, isExternal, depth + 1);
      if (action.kind !== 'dnat') continue;
      for (const range of matched.filter(({ first, last }) => first > 1 || last < PORT_MAX)) {
        const to = action.ip === null ? null : { ip: action.ip, port: action.port ?? range.first };
        found.push({ ...range, isPublished, isExternal, to });
      }
    }
  }

  for (const base of preroutingChains(ruleset)) follow(base, base.name, ALL_PORTS, true, 0);
  return visits > RULE_VISITS_MAX ? null : found;
}

/**
 * A rule's action. A jump to a chain of a Kubernetes Service counts as destination NAT, because those chains all end in
 * destination NAT and may not have been read.
 */
function actionOf({ action }: ForeignRule): Action {
  return 'chain' in action && leadsToEndpoints(action.chain) ? dnatTo('') : action;
}

function preroutingChains({ iptables, nftables }: Ruleset): readonly BaseChain[] {
  const tables = iptables.flatMap((variant) => variant.get('nat') ?? []);
  // Drop duplicates: plain iptables-save prints the same tables as either the nft or the legacy variant.
  const distinct = new Map(tables.map((nat) => [JSON.stringify([...nat]), nat]));
  const ofIptables = [...distinct.values()].map((nat) => iptablesBase('nat', nat, 'PREROUTING'));
  // iptables-save omits a table that has native nftables rules. Use nft's listing of the chain in that case.
  const isSaved = tables.some((nat) => rulesOf(nat, 'PREROUTING').length > 0);
  const unsaved = nftables.filter((chain) => !(isSaved && isOfIptables(chain)));
  return [...ofIptables, ...nftBases(unsaved, 'prerouting', 4)];
}

/** Narrows the arriving ports to those that a condition names. */
function matchedPorts(
  arriving: readonly PortRange[],
  { field, values, isNegated }: Condition,
): readonly PortRange[] {
  if (values === null) return arriving;
  if (field === 'protocol')
    return arriving.filter(
      ({ protocol }) => values.some((value) => namesProtocol(value, protocol)) !== isNegated,
    );
  if (field !== 'port' || isNegated) return arriving;
  const named = values.flatMap((value) => parsePorts(value) ?? []);
  return arriving.flatMap(({ protocol, first, last }) =>
    named
      .map((range) => ({ protocol, first: Math.max(first, range.first), last: Math.min(last, range.last) }))
      .filter((overlap) => overlap.first <= overlap.last),
  );
}
