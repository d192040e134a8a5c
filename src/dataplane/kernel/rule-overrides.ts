/**
 * Finds the foreign routing rules that come before ours and take our rules' packets. An earlier rule is harmless if its
 * table has no route for those packets. So the check makes up a packet that both rules match, and asks the kernel which
 * table routes it. A host without foreign rules before ours needs no lookup.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { DivertedTraffic, RuleRemedy } from '../../api/problems/routes.ts';
import type { Problem } from '../../api/status.ts';
import { type Cidr, cidrBase, cidrContains, cidrLength } from '../../lib/net/cidr.ts';
import { type Ip, ipAdd, ipFamily } from '../../lib/net/ip.ts';
import type { DesiredState, Rule } from '../../linux/desired-state.ts';
import { hex, MARKS } from '../../linux/firewall/marks.ts';
import type { ActualRule, ActualState, Kernel, RoutedPacket } from '../../linux/kernel.ts';
import { isOurRule, LOCAL_TABLE, leadsToPeer, MAIN_TABLE } from '../../linux/ownership.ts';
import { EXTERNAL_ADDRESS, isContainerBridge } from './misrouted.ts';
import { ruleOrderProblems } from './rule-order.ts';

/** The most packets that one search looks up. */
const LOOKUPS_MAX = 64;

/**
 * The desired and the actual routing of this host. `desired` has our rules at the priorities that they were
 * given.
 */
export interface Routing {
  readonly desired: Pick<DesiredState, 'addresses' | 'routes' | 'rules' | 'sources'>;
  readonly actual: Pick<ActualState, 'addresses' | 'rules'>;
}

interface Contest {
  readonly ours: Rule;
  readonly foreign: ActualRule;
  readonly packet: RoutedPacket;
}

/** One problem for each foreign rule that wins, then the warnings about the rules' order. Rejects with a KernelError. */
export async function ruleOverrides(
  kernel: Pick<Kernel, 'tableOf'>,
  routing: Routing,
): Promise<readonly Problem[]> {
  const winners = new Map<ActualRule, Problem>();
  for (const { ours, foreign, packet } of contests(routing).slice(0, LOOKUPS_MAX)) {
    if (winners.has(foreign)) continue;
    const table = await kernel.tableOf(packet);
    if (table !== (foreign.action === 'drop' ? null : foreign.table)) continue;
    const { family, priority } = foreign;
    const facts = { family, priority, table, traffic: trafficOf(ours), remedy: remedyFor(ours, foreign) };
    winners.set(foreign, problem('foreign-rule', facts));
  }
  return [...winners.values(), ...ruleOrderProblems(routing.desired.rules, routing.actual.rules)];
}

/**
 * Chooses a fix that stops the foreign rule from taking our packets, but keeps the order of the foreign rules, on which
 * remote access may depend.
 */
function remedyFor(ours: Rule, foreign: ActualRule): RuleRemedy {
  if (ours.to !== null) return { kind: 'exempt-network', network: ours.to };
  // A rule has only one selector for marks, and "not" would invert that selector too.
  if (foreign.mask !== 0 || foreign.isInverted) return { kind: 'renumber' };
  const bits = trafficOf(ours) === 'probes' ? ours.mask : MARKS.transitReply.value;
  return { kind: 'exempt-marks', mask: hex(bits) };
}

function contests(routing: Routing): readonly Contest[] {
  // Skip rules with `iif`, which are for the transit tunnel. They precede the rules for the tunnel's replies, so a
  // foreign rule that overrides them is found when the reply rules are checked.
  const ourRules = routing.desired.rules.filter(
    ({ table, iif }) => table !== LOCAL_TABLE && iif === undefined,
  );
  // Check in reverse order: the rules for containers come last but matter most, and the lookups are limited.
  return ourRules.toReversed().flatMap((ours) => {
    const earlier = routing.actual.rules.filter((foreign) => mayPrecede(foreign, ours));
    return earlier.flatMap((foreign) => {
      const packet = commonPacket(ours, foreign, routing);
      return packet === undefined || isInconclusive(foreign, packet, earlier)
        ? []
        : { ours, foreign, packet };
    });
  });
}

/**
 * Whether a lookup cannot show that `foreign` took the packet. That is so if `foreign` uses only some of its table's
 * routes, like wg-quick's `suppress_prefixlength` rule, and another rule sends the packet to the same table.
 */
function isInconclusive(foreign: ActualRule, packet: RoutedPacket, rules: readonly ActualRule[]): boolean {
  if (foreign.action !== 'other') return false;
  return rules.some(
    (rule) => rule.action === undefined && rule.table === foreign.table && matches(rule, packet),
  );
}

/**
 * Whether a foreign rule may take the packets of our rule first. One for certain users, ports or marks does
 * not count, because it takes only the packets that someone has chosen for it.
 */
function mayPrecede(foreign: ActualRule, ours: Rule): boolean {
  if (foreign.family !== ours.family || foreign.priority > ours.priority || isOurRule(foreign)) return false;
  if (foreign.table === ours.table || foreign.table === LOCAL_TABLE || foreign.hasOtherSelectors)
    return false;
  return foreign.isInverted === true || hasMarkOf(foreign, ours.mark);
}

function commonPacket(ours: Rule, foreign: ActualRule, routing: Routing): RoutedPacket | undefined {
  const senders = sendersOf(ours, routing);
  for (const to of destinationsOf(ours, routing))
    for (const sender of senders) {
      const packet = { ...sender, to, mark: ours.mark };
      if (packet.from !== to && matches(foreign, packet)) return packet;
    }
  // Check arriving packets only against drop rules, because a foreign table may well route them to the bridge
  // correctly.
  if (foreign.action !== 'drop') return undefined;
  return arrivingPackets(ours, routing).find((packet) => matches(foreign, packet));
}

/** For each peer, a packet from one of its containers to a container of this host. */
function arrivingPackets(ours: Rule, routing: Routing): readonly RoutedPacket[] {
  const [local] = ours.table === MAIN_TABLE ? containersOf(ours, routing) : [];
  if (local === undefined) return [];

  return routing.desired.routes.filter(leadsToPeer).flatMap(({ dst, iface }) => {
    if (iface === null || iface === 'lo' || !isWithin(ours.to, cidrBase(dst))) return [];
    return { from: ipAdd(cidrBase(dst), 2), to: local.from, iif: iface, mark: ours.mark };
  });
}

/** The senders of the packets that our rule is for. `{}` is the host before it has chosen a source. */
function sendersOf(ours: Rule, routing: Routing): readonly Pick<RoutedPacket, 'from' | 'iif'>[] {
  const { desired, actual } = routing;
  const containers = containersOf(ours, routing);
  const hostWith = (ips: readonly Ip[]): readonly { from: Ip }[] =>
    ips.filter((ip) => ipFamily(ip) === ours.family).map((from) => ({ from }));
  switch (trafficOf(ours)) {
    case 'probes':
      return hostWith(desired.addresses.map(({ address }) => cidrBase(address)));
    case 'replies':
      // The host stands in for containers on bridges whose names are unknown.
      return containers.length > 0 ? containers : [{}];
    case 'containers': {
      const announced = actual.addresses.map(({ ip }) => ip).filter((ip) => desired.sources?.includes(ip));
      return [{}, ...hostWith(announced), ...containers];
    }
  }
}

/** An address behind each of our routes in the rule's table, and a container on each bridge of its network. */
function destinationsOf(ours: Rule, routing: Routing): readonly Ip[] {
  const routed = routing.desired.routes
    .filter(({ table, type }) => table === ours.table && type === 'unicast')
    .map(({ dst }) => (cidrLength(dst) === 0 ? EXTERNAL_ADDRESS[ours.family] : cidrBase(dst)));
  const local = ours.table === MAIN_TABLE ? containersOf(ours, routing).map(({ from }) => from) : [];
  return [...routed, ...local].filter((ip) => isWithin(ours.to, ip));
}

function containersOf(
  { family, to }: Rule,
  { desired, actual }: Routing,
): readonly { from: Ip; iif: string }[] {
  // A CNI bridge can have any name, and has the address after the subnet's base address.
  const gateways = desired.addresses.map(({ address }) => ipAdd(cidrBase(address), 1));
  return actual.addresses
    .filter(
      ({ iface, ip, scope }) => scope === 'global' && (isContainerBridge(iface) || gateways.includes(ip)),
    )
    .filter(({ ip }) => ipFamily(ip) === family && isWithin(to, ip))
    .map(({ ip, iface }) => ({ from: ipAdd(ip, 1), iif: iface }));
}

function matches(rule: ActualRule, { from, to, iif = 'lo', mark }: RoutedPacket): boolean {
  const isSelected =
    (rule.from === undefined || (from !== undefined && cidrContains(rule.from, from))) &&
    (rule.iif === undefined || rule.iif === iif) &&
    isWithin(rule.to, to) &&
    hasMarkOf(rule, mark);
  return rule.isInverted ? !isSelected : isSelected;
}

function hasMarkOf(rule: Rule, mark: number): boolean {
  return ((rule.mark ^ mark) & rule.mask) === 0;
}

function isWithin(network: Cidr | null, ip: Ip): boolean {
  return network === null || cidrContains(network, ip);
}

function trafficOf({ table, family }: Rule): DivertedTraffic {
  if (table === MAIN_TABLE) return 'containers';
  return family === 4 ? 'replies' : 'probes';
}
