/**
 * Shows that nothing besides firewall rules sees the packets of a scope on the part of their way that the shortcut skips:
 * from the ingress of a veth or an uplink, through the bridge and routing, to just before the egress of the other. What
 * is on that egress, such as a qdisc or a capture, sees the packets in any case. Pure.
 */
import { type Cidr, cidrCovers, cidrsOverlap } from '../../../lib/net/cidr.ts';
import type { Link } from '../../../lib/net/link.ts';
import { MARKS } from '../../../linux/firewall/marks.ts';
import type { ActualRule } from '../../../linux/kernel.ts';
import type { Qdisc } from '../../../linux/netlink/devices/traffic-control.ts';
import type { IpsecSelector } from '../../../linux/netlink/routing/ipsec-policies.ts';
import { isBuiltInRule, isOurRule, LOCAL_TABLE, MAIN_TABLE } from '../../../linux/ownership.ts';
import type { PacketSocket } from '../../../linux/proc/packet-sockets.ts';
import type { Side } from '../../../linux/syscalls/ebpf.ts';
import { isolatesContainers } from '../../../runtime/networks/bridge-options.ts';
import { firstObjection, type Objection, type ProofScope, type ScopedNetwork } from './scope.ts';

/** The qdiscs that hold only filters. */
export const FILTER_QDISCS: readonly string[] = ['clsact', 'ingress'];
const ETH_P = { all: 0x0003, ip: 0x0800 };

/** An interface on the packets' way. */
export interface Hop {
  readonly link: Link;
  readonly role: 'bridge' | 'port' | 'uplink';
  /** The sides whose filters and programs the shortcut skips. */
  readonly sides: readonly Side[];
}

/** The facts for whose changes the kernel sends events. */
export interface HostFacts {
  readonly hops: readonly Hop[];
  readonly qdiscs: readonly Qdisc[];
  /** The IPv4 routing rules, in the kernel's order. */
  readonly routingRules: readonly ActualRule[];
  readonly ipsecSelectors: readonly IpsecSelector[];
}

export function hopsOf(links: readonly Link[], { networks, uplinks }: ProofScope): readonly Hop[] {
  const bridges = links.filter(({ name }) => networks.some(({ bridge }) => bridge === name));
  return links.flatMap((link): readonly Hop[] => {
    if (bridges.includes(link)) return [{ link, role: 'bridge', sides: ['ingress', 'egress'] }];
    if (uplinks.includes(link.name)) return [{ link, role: 'uplink', sides: ['ingress'] }];
    const isPort = bridges.some(({ index }) => index === link.master);
    return isPort ? [{ link, role: 'port', sides: ['ingress'] }] : [];
  });
}

export function factObjection(facts: HostFacts, { networks, uplinks }: ProofScope): Objection {
  return (
    firstObjection(facts.hops, (hop) => hopObjection(hop, facts.qdiscs)) ??
    firstObjection(networks, (network) => {
      const { bridge, range, options = {} } = network;
      if (isolatesContainers({ options })) return `the network of ${bridge} has icc=false`;
      const policy = facts.ipsecSelectors.find(
        ({ src, dst }) => cidrsOverlap(src, range) && cidrsOverlap(dst, range),
      );
      if (policy) return `the IPsec policy from ${policy.src} to ${policy.dst} may match container traffic`;
      return routingObjection(facts.routingRules, network, uplinks);
    })
  );
}

function hopObjection({ link: { name, index, master, up }, role }: Hop, qdiscs: readonly Qdisc[]): Objection {
  if (role !== 'port' && master !== null) return `${name} is a port of another interface`;
  if (role !== 'bridge') return null;
  if (!up) return `${name} is down`;
  const shaper = qdiscs.find(
    (qdisc) => qdisc.index === index && qdisc.kind !== 'noqueue' && !FILTER_QDISCS.includes(qdisc.kind),
  );
  return shaper ? `${name} has the qdisc ${shaper.kind}` : null;
}

/** Objects to a foreign rule that may match before the main table is looked up, which has a route for the whole range. */
function routingObjection(
  rules: readonly ActualRule[],
  { bridge, range }: ScopedNetwork,
  uplinks: readonly string[],
): Objection {
  const excludes = (prefix: Cidr | null = null): boolean => prefix !== null && !cidrsOverlap(prefix, range);
  for (const rule of rules) {
    const { from, to, iif, mark, mask, table, plain, priority } = rule;
    const needsMark = (mark & mask & ~MARKS.sameNetwork.mask) !== 0;
    const isElsewhere = iif !== undefined && iif !== bridge && !uplinks.includes(iif);
    if (!rule.isInverted && (needsMark || isElsewhere || excludes(from) || excludes(to) || rule.isForVrfs))
      continue;
    if (!isOurRule(rule) && !isBuiltInRule(rule) && !(plain && table === LOCAL_TABLE))
      return `the routing rule with priority ${priority} may match container traffic`;
    if (table === MAIN_TABLE && plain && mask === 0 && (to === null || cidrCovers(to, range))) return null;
  }
  return 'no routing rule leads to the main table';
}

/** Objects to a socket that would miss packets. One for all protocols gets its copy before any program runs. */
export function captureObjection(sockets: readonly PacketSocket[], hops: readonly Hop[]): Objection {
  return firstObjection(sockets, ({ protocol, index }) => {
    if (protocol !== ETH_P.all && protocol !== ETH_P.ip) return null;
    if (index === 0) return 'a program captures packets on all interfaces';
    const hop = hops.find(({ link }) => link.index === index);
    const isMissed = hop !== undefined && (hop.role === 'bridge' || protocol === ETH_P.ip);
    return isMissed ? `a program captures packets on ${hop.link.name}` : null;
  });
}
