/**
 * Decides what other programs mean this host to route, after we have turned forwarding on. Their own request for
 * forwarding changes nothing then and cannot be seen, so we go by what has appeared since. An interface that existed while
 * forwarding was off was not routed for, and stays closed. A later bridge, tunnel or NAT rule may be a gateway's. Pure.
 */

import { type Family, ipFamily } from '../../../lib/net/ip.ts';
import type { Link, LinkAddress } from '../../../lib/net/link.ts';
import { isMatchable } from '../../../linux/firewall/interface-names.ts';
import { rulesOf } from '../../../linux/firewall/iptables/iptables-text.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import type { IptablesTables } from '../rules/foreign/kernel-rules.ts';
import { isCardName, type RoutingZones } from '../rules/iptables/routing-filter.ts';

/** The most interfaces, and the most rules, in a baseline. */
export const BASELINE_ENTRIES_MAX = 4_096;
/** The kinds of virtual interfaces that attach a host to a LAN. A network card has no kind. */
const LAN_KINDS = [null, 'bond', 'dsa', 'ipoib', 'ipvlan', 'macsec', 'macvlan', 'team', 'vlan'];
/** Matches the names that Docker gives its bridges by default, and those of named networks. */
const DOCKER_BRIDGE = /(?:^| )(?:docker0|tsfl0|docker_gwbridge|br-[0-9a-f]{12}|tsfl-[0-9a-f]{10})(?: |$)/;
/** Matches the rule by which a container reaches its own published port. */
const HAIRPIN = / -s (\S+) -d \1 /;
/** Matches a source NAT rule that selects by addresses and outgoing interface alone. */
const PLAIN_SOURCE_NAT =
  /^-A POSTROUTING((?: -s \S+)?(?:(?: !)? -d \S+)?(?: -o [\w.+-]+)?)(?: -m comment --comment (?:"(?:[^"\\]|\\.)*"|\S+))? -j (?:MASQUERADE|SNAT)\b/;

export interface HostInterfaces {
  readonly links: readonly Pick<Link, 'index' | 'name' | 'kind' | 'master' | 'loopback'>[];
  readonly addresses: readonly Pick<LinkAddress, 'iface' | 'ip' | 'prefixLength' | 'scope'>[];
}

/** What a host had while it did not forward. */
export interface Baseline {
  readonly interfaces: readonly string[];
  /** The rules that would otherwise be taken for those of a gateway. */
  readonly rules: readonly string[];
}

/** The baseline of a host on which we are about to turn forwarding on. */
export function takeBaseline({ links }: HostInterfaces, tables: IptablesTables): Baseline {
  const routable = links.filter(({ master, loopback }) => master === null && !loopback);
  return {
    interfaces: routable.map(({ name }) => name).filter((name) => !DOCKER_BRIDGE.test(name)),
    rules: gatewayRules(tables).slice(0, BASELINE_ENTRIES_MAX),
  };
}

/** The baseline of a host on which an earlier version turned forwarding on: its bridges and NAT rules may have come since. */
export function assumedBaseline({ links }: HostInterfaces): Baseline {
  const before = links.filter(
    ({ kind, master, loopback }) => kind !== 'bridge' && master === null && !loopback,
  );
  return { interfaces: before.map(({ name }) => name), rules: [] };
}

/** Adds the interfaces to other hosts, which are closed whenever they appeared, and takes out the bridges of containers. */
export function withRoles(
  baseline: Baseline,
  uplinks: readonly string[],
  bridges: readonly string[],
): Baseline {
  const interfaces = new Set([...uplinks, ...baseline.interfaces.filter((name) => !bridges.includes(name))]);
  return { ...baseline, interfaces: [...interfaces].slice(0, BASELINE_ENTRIES_MAX).sort() };
}

/** `dockerBridges` has the bridges that Docker is known to have, or is null if Docker keeps no rules in iptables. */
export function routingZones(
  { links }: HostInterfaces,
  tables: IptablesTables,
  baseline: Baseline,
  dockerBridges: readonly string[] | null,
): RoutingZones {
  const lans = lansOf(links, baseline);
  const others = links.filter(
    ({ name, master, loopback }) => master === null && !loopback && !lans.has(name),
  );
  const named = others.map(({ name }) => name).filter((name) => DOCKER_BRIDGE.test(name));
  const docker = new Set([...DOCKER_BRIDGES, ...named, ...(dockerBridges ?? [])]);
  return {
    lans: sorted([...lans]),
    lanBridges: sorted(
      links.filter(({ name, kind }) => kind === 'bridge' && lans.has(name)).map(({ name }) => name),
    ),
    guests: sorted(others.map(({ name }) => name).filter((name) => !docker.has(name))),
    dockerBridges: dockerBridges && sorted([...docker].filter((name) => !lans.has(name))),
    masqueraded: newRules(tables, baseline).flatMap((rule) => PLAIN_SOURCE_NAT.exec(rule)?.[1]?.trim() ?? []),
  };
}

/** Whether containers, virtual machines or a gateway may have come to rely on forwarding. */
export function reliesOnForwarding(
  { links, addresses }: HostInterfaces,
  tables: IptablesTables,
  baseline: Baseline,
  family: Family,
): boolean {
  const lans = lansOf(links, baseline);
  const guests = new Set(
    links.filter(({ name, loopback }) => !loopback && !lans.has(name)).map(({ name }) => name),
  );
  const hasGuest = addresses.some(
    ({ iface, ip, scope }) => scope === 'global' && ipFamily(ip) === family && guests.has(iface),
  );
  return hasGuest || newRules(tables, baseline).length > 0;
}

/** Whether nothing but Docker's bridges is forwarded for, so that a FORWARD policy of DROP cuts off nobody else. */
export function servesDockerAlone(
  { guests, lanBridges }: RoutingZones,
  tables: IptablesTables,
  baseline: Baseline,
): boolean {
  return guests.length === 0 && lanBridges.length === 0 && newRules(tables, baseline).length === 0;
}

/** Whether a name is one that Docker or tsflannel gives to the bridge of a network. */
export function isDockerBridge(name: string): boolean {
  return DOCKER_BRIDGE.test(name);
}

/** The interfaces of the baseline, all that lead to a LAN, and the bridges that have one of those as a port. */
export function lansOf(links: HostInterfaces['links'], { interfaces }: Baseline): ReadonlySet<string> {
  const before = new Set(interfaces);
  const direct = links.filter(
    ({ name, kind, loopback }) =>
      !loopback && (before.has(name) || LAN_KINDS.includes(kind) || (kind !== 'bridge' && isCardName(name))),
  );
  const masters = new Set(direct.map(({ master }) => master));
  const lans = [...direct, ...links.filter(({ index }) => masters.has(index))];
  return new Set([...before, ...lans.map(({ name }) => name)]);
}

function newRules(tables: IptablesTables, { rules }: Baseline): readonly string[] {
  const before = new Set(rules);
  return gatewayRules(tables).filter((rule) => !before.has(rule));
}

/** The rules that a gateway adds: source NAT, and accepts in FORWARD. Docker's are left out: it leaves them behind. */
function gatewayRules({ filter, nat }: IptablesTables): readonly string[] {
  return [
    ...rulesOf(filter, 'FORWARD').filter((rule) => rule.endsWith(' -j ACCEPT')),
    ...[...nat.values()].flatMap(({ rules }) => rules).filter((rule) => / -j (MASQUERADE|SNAT)\b/.test(rule)),
  ].filter((rule) => !DOCKER_BRIDGE.test(rule) && !HAIRPIN.test(rule));
}

/** Sorts names, and leaves out those that no rule can match. */
function sorted(names: readonly string[]): readonly string[] {
  return names.filter(isMatchable).sort();
}
