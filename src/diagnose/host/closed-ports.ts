/**
 * Finds the ports that this host's firewall closes to other hosts, by following their packets through the rules in the
 * kernel. Configuration files would not tell which zone an interface is in, nor whether they have been loaded. Pure.
 */
import type { ClosedPorts, Obstacle, Opening, Port } from '../../api/problems/closed-ports.ts';
import { certainDrops, type Drop, type Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import type { Packet } from '../../dataplane/firewall/inspection/packet-match.ts';
import { EXTERNAL_HOST } from '../../dataplane/firewall/inspection/samples.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { type Cidr, cidrContains, hostCidr } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily, parseIp } from '../../lib/net/ip.ts';
import type { InboundTraffic, Sender } from './inbound-traffic.ts';
import { namedSources, obstacleOf } from './obstacles.ts';

/** The port of the discard service, for which no firewall is expected to have a rule of its own. */
const UNUSED_PORT = 9;
const NAMED_SOURCES_MAX = 64;

export interface FirewallFinding extends ClosedPorts {
  /** Whether a port that this host cannot do without is closed to all other hosts. */
  readonly isClosedToAll: boolean;
}

export type FirewallProgram = 'firewalld' | 'ufw';

export interface OpenPorts {
  readonly protocol: Port['protocol'];
  readonly from: number;
  readonly to: number;
}

export interface FirewallFacts {
  readonly rules: ReadonlyMap<Family, Ruleset>;
  /** The subnets of this host's interfaces. */
  readonly linkSubnets: readonly Cidr[];
  /** Set if the packets arrive on only some of the interfaces, and it is unknown on which. */
  readonly areIfacesAssumed: boolean;
}

/** One port that is closed to one sender on one interface. */
interface Closure extends Omit<Opening, 'ports'> {
  readonly obstacle: Obstacle;
  readonly port: Port;
  readonly isClosedToAll: boolean;
}

/** Finds the closed ports, with one finding for each obstacle, such as each zone. */
export function findClosedPorts(
  all: readonly InboundTraffic[],
  facts: FirewallFacts,
): readonly FirewallFinding[] {
  const closures = all.flatMap((inbound, index) => {
    const isEssential = index === 0 && !inbound.isTransit;
    return inbound.ports
      .flatMap((port) => closuresOf(inbound, port, facts))
      .map((closure) => ({ ...closure, isClosedToAll: closure.isClosedToAll && isEssential }));
  });
  return [...groupBy(closures, ({ obstacle }) => JSON.stringify(obstacle)).values()].map((same) => ({
    obstacle: same[0].obstacle,
    openings: openingsOf(same),
    isClosedToAll: same.some(({ isClosedToAll }) => isClosedToAll),
  }));
}

/** The ports that other hosts need, except those that the firewall `program` was found to close to any host. */
export function openPorts(
  program: FirewallProgram,
  inbound: readonly InboundTraffic[],
  findings: readonly FirewallFinding[],
): readonly OpenPorts[] {
  const nameOf = ({ protocol, port }: Port): string => `${port}/${protocol}`;
  const closed = findings
    .filter(({ obstacle }) => obstacle.kind.startsWith(program))
    .flatMap(({ openings }) => openings.flatMap(({ ports }) => ports.map(nameOf)));
  const open = inbound.flatMap(({ ports }) => ports).filter((port) => !closed.includes(nameOf(port)));
  return [...groupBy(open, nameOf).values()].map(([{ protocol, port }]) => ({
    protocol,
    from: port,
    to: port,
  }));
}

function closuresOf(inbound: InboundTraffic, port: Port, facts: FirewallFacts): readonly Closure[] {
  const { to, ifaces, senders, isTransit } = inbound;
  const rules = facts.rules.get(ipFamily(to));
  if (rules === undefined) return [];
  const link = isTransit ? undefined : facts.linkSubnets.find((subnet) => isSharedLink(subnet, to));
  const isAlone = senders.length === 0;
  // With no other hosts yet, test with this host's own address: the first to join is probably on the same link.
  const examined: readonly Sender[] = isAlone ? [{ ip: to, range: null }] : senders;
  const bySender = examined.map(({ ip, range }) => {
    const from = link !== undefined && cidrContains(link, ip) ? link : range;
    const byIface = ifaces.map((iface) => {
      const packet: Packet = { ...port, src: ip, dst: to, in: iface, out: null, state: 'new' };
      const drops = certainDrops(rules, 'input', packet).filter(
        (drop) => !(isAlone && isOpenToChosenHosts(rules, drop, packet)),
      );
      const dropped = drops
        .map((drop) => ({ obstacle: obstacleOf(drop, packet, !isAlone), iface, from }))
        .filter(({ obstacle }) => obstacle.kind !== 'rule' || dropsByDefault(rules, obstacle.rule, packet));
      // The hosts that will join may be among those that the firewall trusts.
      const mayBeTrusted = isAlone && drops.every((drop) => admittedSources(rules, drop, packet).length > 0);
      return { dropped, mayBeTrusted };
    });
    const isReached = byIface.some(({ dropped }) => dropped.length === 0);
    return {
      mayBeReached: isReached || byIface.some(({ mayBeTrusted }) => mayBeTrusted),
      dropped: isReached && facts.areIfacesAssumed ? [] : byIface.flatMap(({ dropped }) => dropped),
    };
  });
  const isClosedToAll = !bySender.some(({ mayBeReached }) => mayBeReached);
  return bySender
    .flatMap(({ dropped }) => dropped)
    .map((each) => ({ ...each, port, isClosedToAll, ...(isTransit && { isTransit }) }));
}

function isSharedLink(subnet: Cidr, own: Ip): boolean {
  return cidrContains(subnet, own) && subnet !== hostCidr(own);
}

/**
 * Whether a rule drops whatever was not accepted before. A drop that names the port or the sender is deliberate, and so
 * is not reported.
 */
function dropsByDefault(rules: Ruleset, rule: string, packet: Packet): boolean {
  const unrelated = { ...packet, src: EXTERNAL_HOST[ipFamily(packet.dst)], port: UNUSED_PORT };
  return certainDrops(rules, 'input', unrelated).some((drop) => drop.rule === rule);
}

/**
 * Whether the firewall opens this port specifically to some source addresses. Those addresses are then assumed to
 * belong to the hosts that will join.
 */
function isOpenToChosenHosts(rules: Ruleset, drop: Drop, packet: Packet): boolean {
  return admittedSources(rules, drop, packet).some((src) =>
    isDroppedAlike(rules, drop, { ...packet, src, port: UNUSED_PORT }),
  );
}

/** The source addresses that rules in the table of `drop` name, and from which that table would not drop the packet. */
function admittedSources(rules: Ruleset, drop: Drop, packet: Packet): readonly Ip[] {
  return namedSources(drop.base)
    .flatMap((source) => parseIp(source.replace(/[/-].*/, '')) ?? [])
    .filter((src) => ipFamily(src) === ipFamily(packet.dst))
    .slice(0, NAMED_SOURCES_MAX)
    .filter((src) => !isDroppedAlike(rules, drop, { ...packet, src }));
}

/** Whether the table that contains the given drop rule also drops `packet`. */
function isDroppedAlike(rules: Ruleset, { base }: Drop, packet: Packet): boolean {
  return certainDrops(rules, 'input', packet).some((drop) => drop.base.label === base.label);
}

function openingsOf(closures: readonly Closure[]): readonly Opening[] {
  return [...groupBy(closures, ({ iface, from }) => `${iface} ${from}`).values()].map((same) => {
    const { iface, from, isTransit } = same[0];
    return {
      iface,
      from,
      ...(isTransit && { isTransit }),
      ports: [...new Set(same.map(({ port }) => port))],
    };
  });
}
