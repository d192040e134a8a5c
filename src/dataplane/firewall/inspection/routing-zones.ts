/**
 * Infers what other programs want this host to route, after tsflannel has turned forwarding on. If they turn
 * it on too, that is a no-op and cannot be seen. So the host is compared with a baseline from when forwarding
 * was off. The baseline's interfaces stay closed to routing. A later bridge, tunnel or NAT rule may belong to
 * a gateway. Pure.
 */

import { cidrOf } from '../../../lib/net/cidr.ts';
import { type Family, ipFamily } from '../../../lib/net/ip.ts';
import type { Link, LinkAddress } from '../../../lib/net/link.ts';
import { isMatchable } from '../../../linux/firewall/interface-names.ts';
import { asPrefix, reachedFrom, rulesOf } from '../../../linux/firewall/iptables/iptables-text.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import type { ForeignRule } from '../rules/foreign/foreign-rule.ts';
import { parseIptablesRule } from '../rules/foreign/iptables-rule.ts';
import type { KernelRules } from '../rules/foreign/kernel-rules.ts';
import { isForBridge, isPlainRule, type SourceNat } from '../rules/foreign/source-nat.ts';
import { isCardName, type NatMatch, type RoutingZones } from '../rules/iptables/routing-filter.ts';
import { natMatches } from './nat-matches.ts';
import { isRouterNat } from './router-nat.ts';

/** The most interfaces, and the most rules, in a baseline. */
export const BASELINE_ENTRIES_MAX = 4_096;
/** The kinds of virtual interfaces that attach a host to a LAN. A network card has no kind. */
const LAN_KINDS = [null, 'bond', 'dsa', 'ipoib', 'ipvlan', 'macsec', 'macvlan', 'team', 'vlan'];
/** Matches the names that Docker gives its bridges by default, and those of named networks. */
const DOCKER_BRIDGE = /^(?:docker0|tsfl0|docker_gwbridge|br-[0-9a-f]{12}|tsfl-[0-9a-f]{10})$/;
/**
 * The conditions that a "plain" NAT rule may have. All traffic that such a rule matches is forwarded, even if
 * an earlier rule, such as IPsec's, exempts it from NAT.
 */
const PLAIN_FORMS = ['src', 'dst', '!dst', 'out'];
const KEY_CHARS_MAX = 512;
const FIRST_PACKET_TEST = / --(ct)?state (?!\S*ESTABLISHED)\S*NEW| --tcp-flags /;

export interface HostInterfaces {
  readonly links: readonly Pick<Link, 'index' | 'name' | 'kind' | 'master' | 'loopback'>[];
  readonly addresses: readonly Pick<LinkAddress, 'iface' | 'ip' | 'prefixLength' | 'scope'>[];
}

/** What a host had while it did not forward. */
export interface Baseline {
  readonly interfaces: readonly string[];
  /** The iptables source NAT and FORWARD accept rules of that time, so that they are not mistaken for a gateway's. */
  readonly rules: readonly string[];
  /**
   * The `keyOf` of each source NAT rule, in iptables or nftables. Left out until all such rules have been read, and by
   * versions up to 1.0.
   */
  readonly sourceNat?: readonly string[];
}

/** The baseline of a host on which we are about to turn forwarding on. */
export function takeBaseline({ links }: HostInterfaces, present: KernelRules): Baseline {
  const nat = gatewayNat(present).filter(({ origin }) => origin === 'iptables');
  const routable = links.filter(({ master, loopback }) => master === null && !loopback);
  return {
    interfaces: routable.map(({ name }) => name).filter((name) => !DOCKER_BRIDGE.test(name)),
    rules: [...nat, ...gatewayAccepts(present)].map(({ text }) => text).slice(0, BASELINE_ENTRIES_MAX),
  };
}

/**
 * The baseline of a host on which an earlier version turned forwarding on. It leaves out bridges and NAT rules, because
 * they may have been added after that.
 */
export function assumedBaseline({ links }: HostInterfaces): Baseline {
  const before = links.filter(
    ({ kind, master, loopback }) => kind !== 'bridge' && master === null && !loopback,
  );
  return { interfaces: before.map(({ name }) => name), rules: [] };
}

/**
 * Fills in a baseline's `sourceNat` once all rules could be read. NAT rules that `rules` does not cover, such
 * as those in nftables, are assumed to predate forwarding.
 */
export function withSourceNat(baseline: Baseline, present: KernelRules): Baseline {
  if (baseline.sourceNat !== undefined || !present.sourceNat.isComplete) return baseline;

  const later = new Set(laterNat(present, baseline));
  const keys = new Set(
    gatewayNat(present)
      .filter((rule) => !later.has(rule))
      .map(keyOf),
  );
  return keys.size > BASELINE_ENTRIES_MAX ? baseline : { ...baseline, sourceNat: [...keys] };
}

/**
 * Adds the uplinks to a baseline, so that they stay closed no matter when they appeared, and removes the
 * containers' bridges.
 */
export function withRoles(
  baseline: Baseline,
  uplinks: readonly string[],
  bridges: readonly string[],
): Baseline {
  const interfaces = new Set([...uplinks, ...baseline.interfaces.filter((name) => !bridges.includes(name))]);
  return { ...baseline, interfaces: [...interfaces].slice(0, BASELINE_ENTRIES_MAX).sort() };
}

/**
 * Sorts this host's interfaces into the zones of the routing filter. `dockerBridges` has the bridges that Docker is
 * known to have, or is null if Docker keeps no rules in iptables.
 */
export function routingZones(
  family: Family,
  { links, addresses }: HostInterfaces,
  present: KernelRules,
  baseline: Baseline,
  dockerBridges: readonly string[] | null,
): RoutingZones {
  const lans = lansOf(links, baseline);
  const others = links.filter(
    ({ name, master, loopback }) => master === null && !loopback && !lans.has(name),
  );
  const named = others.map(({ name }) => name).filter((name) => DOCKER_BRIDGE.test(name));
  const docker = new Set([...DOCKER_BRIDGES, ...named, ...(dockerBridges ?? [])]);

  const nat = laterNat(present, baseline).filter(
    (rule) => rule.runtime === null && !isForBridge(rule, [...docker]),
  );
  return {
    lans: sorted([...lans]),
    lanBridges: sorted(
      links.filter(({ name, kind }) => kind === 'bridge' && lans.has(name)).map(({ name }) => name),
    ),
    guests: sorted(others.map(({ name }) => name).filter((name) => !docker.has(name))),
    dockerBridges: dockerBridges && sorted([...docker.difference(lans)]),
    masqueraded: masqueradedBetween(lans, addresses, nat, family),
    ...(mayAcceptByFirstPacket(present) && { acceptsByFirstPacket: true }),
  };
}

/** Whether a foreign rule on a forwarded packet's way tests for a first packet, and does more than drop or log it. */
function mayAcceptByFirstPacket({ tables: { filter } }: KernelRules): boolean {
  return [...reachedFrom(filter, 'FORWARD')]
    .filter((chain) => !chain.startsWith('TSFLANNEL-'))
    .flatMap((chain) => rulesOf(filter, chain))
    .some((rule) => FIRST_PACKET_TEST.test(rule) && !/ -j (DROP|REJECT|(NF)?LOG)( |$)/.test(rule));
}

function masqueradedBetween(
  lans: ReadonlySet<string>,
  addresses: HostInterfaces['addresses'],
  rules: readonly SourceNat[],
  family: Family,
): readonly NatMatch[] {
  // Skip NAT rules for the subnets of guests (containers, VMs, VPNs). Their traffic passes anyway, so such a
  // match would only admit forged sources from a LAN.
  const subnetsOn = (isLan: boolean): ReadonlySet<string> =>
    new Set(
      addresses
        .filter(({ iface }) => lans.has(iface) === isLan)
        .map(({ ip, prefixLength }) => cidrOf(ip, prefixLength)),
    );
  const [ofLans, ofGuests] = [subnetsOn(true), subnetsOn(false)];
  const isForGuests = ({ conditions }: SourceNat): boolean =>
    conditions.some(
      ({ field, values, isNegated }) =>
        field === 'src' && !isNegated && values?.every((src) => ofGuests.has(src) && !ofLans.has(src)),
    );

  const plain = rules.filter(isPlain).map((rule) => ({ ...rule, exemptions: [] }));
  const names = sorted([...lans]);
  const others = rules.filter((rule) => !isPlain(rule) && !isForGuests(rule) && isRouterNat(rule, names));
  return natMatches([...plain, ...others], family, names);
}

/** Whether containers, virtual machines or a gateway may have come to rely on forwarding. */
export function reliesOnForwarding(
  { links, addresses }: HostInterfaces,
  present: KernelRules,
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
  return hasGuest || hasLaterRules(present, baseline);
}

/** Whether the host forwards only for Docker's bridges, so that a FORWARD policy of DROP blocks no other traffic. */
export function servesDockerAlone(
  { guests, lanBridges }: RoutingZones,
  present: KernelRules,
  baseline: Baseline,
): boolean {
  return guests.length === 0 && lanBridges.length === 0 && !hasLaterRules(present, baseline);
}

/** Whether a name is one that Docker or tsflannel gives to the bridge of a network. */
export function isDockerBridge(name: string): boolean {
  return DOCKER_BRIDGE.test(name);
}

/**
 * The interfaces that count as LANs: those in the baseline, those that attach the host to a LAN, and any bridge that
 * has such an interface as a port.
 */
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

/** Whether a rule is one of those that Docker has for a bridge with a default name. */
export function namesDockerBridge({ conditions }: ForeignRule): boolean {
  return conditions.some(
    ({ field, values }) => (field === 'in' || field === 'out') && values?.every(isDockerBridge),
  );
}

function hasLaterRules(present: KernelRules, baseline: Baseline): boolean {
  const before = new Set(baseline.rules);
  return (
    laterNat(present, baseline).length > 0 || gatewayAccepts(present).some(({ text }) => !before.has(text))
  );
}

function laterNat(present: KernelRules, { rules, sourceNat }: Baseline): readonly SourceNat[] {
  const [texts, keys] = [new Set(rules), new Set(sourceNat)];
  return gatewayNat(present).filter((rule) => {
    if (texts.has(rule.text)) return false;
    if (sourceNat === undefined) return rule.origin === 'iptables';
    return isPlain(rule) || !keys.has(keyOf(rule));
  });
}

/**
 * The source NAT that may be a gateway's. Docker's rules are left out here and in `gatewayAccepts`, because
 * Docker leaves them behind.
 */
function gatewayNat({ sourceNat }: KernelRules): readonly SourceNat[] {
  return sourceNat.rules.filter(({ action, runtime }) => action.kind === 'snat' && runtime !== 'docker');
}

function gatewayAccepts({ tables }: KernelRules): readonly ForeignRule[] {
  const rules = rulesOf(tables.filter, 'FORWARD').map(parseIptablesRule);
  return rules.filter((rule) => rule.action.kind === 'accept' && !namesDockerBridge(rule));
}

/** Whether a rule has one of the plain forms that version 1.0 recognised, which had no ranges of addresses. */
function isPlain(rule: SourceNat): boolean {
  return isPlainRule(rule, PLAIN_FORMS) && !rule.text.includes(' -m iprange ');
}

/** Identifies a rule by what it matches. Its text changes with its counters, and with the tool that lists it. */
function keyOf({ conditions }: SourceNat): string {
  const tests = conditions.map(({ field, values, isNegated }) => {
    const spelled = field === 'src' || field === 'dst' ? values?.map(asPrefix) : values;
    return `${field}${isNegated ? '!=' : '='}${spelled?.toSorted() ?? '?'}`;
  });
  return [...new Set(tests)].sort().join(' ').slice(0, KEY_CHARS_MAX);
}

/** Sorts names, and leaves out those that no rule can match. */
function sorted(names: readonly string[]): readonly string[] {
  return names.filter(isMatchable).sort();
}
