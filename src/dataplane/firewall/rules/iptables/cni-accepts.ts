/**
 * The accept rules that a CNI bridge needs if the policy of FORWARD is DROP, as Docker and ufw set it. Docker adds such
 * rules for its own bridges; the CNI plugins add none. These rules pass the pods' outbound connections, the replies,
 * and destination NAT to pods on any host. They go into the chain that FORWARD jumps to last, so they override only the
 * policy, never another rule. Pure.
 */
import { type Cidr, cidrCovers } from '../../../../lib/net/cidr.ts';
import { iptablesName } from '../../../../linux/firewall/interface-names.ts';
import { bridgeMatches, ROUTING_CHAIN, type RoutingRules } from './routing-filter.ts';

export interface CniZones {
  /** The range of all hosts' pods. */
  readonly network: Cidr;
  /** The bridges that have a subnet of this host, and do not belong to Docker. */
  readonly pods: readonly { readonly bridge: string; readonly range: Cidr }[];
  /** The bridges of other containers and of virtual machines, which the policy protects. */
  readonly closed: readonly string[];
  /** All other interfaces. */
  readonly open: readonly string[];
}

/**
 * Puts the accepts in front of the routing filter, whose first rule would leave established connections to
 * the DROP policy.
 */
export function withCniAccepts(filter: RoutingRules | null, zones: CniZones | null): RoutingRules | null {
  if (zones === null) return filter;
  const closed = bridgeMatches(zones.closed, zones.open);
  const former = zones.pods.map(({ range }) => range).filter((range) => !cidrCovers(zones.network, range));
  const accepts = [
    ...[zones.network, ...former].flatMap(translatedTo),
    ...zones.pods.flatMap(({ bridge, range }) => rulesOfBridge(iptablesName(bridge), range, closed)),
  ].map((rule) => `-A ${ROUTING_CHAIN} ${rule}`);
  return { routing: [...accepts, ...(filter?.routing ?? [])], fromLan: filter?.fromLan ?? [] };
}

/** Accepts host ports and node ports. In its nftables mode, kube-proxy adds no accepts to iptables. */
function translatedTo(range: Cidr): readonly string[] {
  return [
    `-d ${range} -m conntrack --ctstate DNAT -j ACCEPT`,
    `-s ${range} -m conntrack --ctstate DNAT --ctreplsrc ${range} -j ACCEPT`,
  ];
}

function rulesOfBridge(bridge: string, range: Cidr, closed: readonly string[]): readonly string[] {
  const toPods = `-d ${range} -o ${bridge}`;
  const fromPods = `-s ${range} -i ${bridge}`;
  return [
    `${toPods} -m conntrack --ctstate RELATED,ESTABLISHED --ctorigsrc ${range} -j ACCEPT`,
    // Drop the pods' packets to closed bridges explicitly. RETURN would leave them to FORWARD's policy and skip the
    // routing filter, so they would pass if that policy changed while no agent runs.
    ...closed.map((other) => `${fromPods} -o ${other} -j DROP`),
    `${fromPods} -j ACCEPT`,
  ];
}
