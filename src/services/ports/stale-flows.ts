/**
 * Finds the conntrack entries that contradict the forwarded ports. Deleting such an entry lets the current rules choose
 * a target for the flow's next packet. Pure.
 */
import type { PortRange } from '../../config/ports.ts';
import { TRANSIT_RANGE } from '../../dataplane/transit/addressing.ts';
import type { TransitPeer } from '../../dataplane/transit/layout.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import {
  type ConntrackEntry,
  CT_STATUS,
  IP_PROTOCOL,
  type Tuple,
} from '../../linux/netlink/conntrack/conntrack.ts';
import type { Forward } from './entry-table.ts';
import type { PortPlan } from './plan.ts';

type Flow = Pick<ConntrackEntry, 'original' | 'reply' | 'status'>;

/** All that decides which flows are valid. */
export interface FlowRules {
  /** The forwarded ranges. `permitted` are the transit addresses of all targets, whatever their state. */
  readonly forwards: readonly (Forward &
    Pick<PortPlan, 'continuing'> & { readonly permitted: readonly Ip[] })[];
  readonly peers: readonly Pick<TransitPeer, 'near' | 'arriving'>[];
}

export function flowRules(plans: readonly PortPlan[], peers: readonly TransitPeer[]): FlowRules {
  const forwards = plans.flatMap(({ port, forwards, continuing }) => {
    const permitted = peers.filter(({ lease }) => port.to.includes(lease.nodeId)).map(({ far }) => far);
    return forwards.map((forward) => ({ ...forward, continuing, permitted }));
  });
  return { forwards, peers: peers.map(({ near, arriving }) => ({ near, arriving })) };
}

export function usesTransit({ original, reply }: Flow): boolean {
  return cidrContains(TRANSIT_RANGE, original.dst) || cidrContains(TRANSIT_RANGE, reply.src);
}

/**
 * Whether a conntrack entry contradicts the rules. `entryAddresses` are the addresses at which this host
 * forwards.
 */
export function isStale(flow: Flow, rules: FlowRules, entryAddresses: ReadonlySet<Ip>): boolean {
  const { original, reply, status } = flow;
  const isProbe = cidrContains(TRANSIT_RANGE, original.src);
  if (isProbe) return false;
  if (cidrContains(TRANSIT_RANGE, original.dst)) {
    const entry = rules.peers.find(({ near }) => near === original.dst);
    return !entry?.arriving.some((range) => leadsTo(original, range));
  }

  const forward = rules.forwards.find((range) => leadsTo(original, range));
  if (forward === undefined) return usesTransit(flow);
  const isUdp = forward.protocol === 'udp';
  // A UDP flow that began before the port was forwarded is stale: it would keep its entry without NAT for ever.
  if (!usesTransit(flow)) return isUdp && !forward.isLocal && entryAddresses.has(reply.src);
  if (!forward.permitted.includes(reply.src)) return true;
  if (reply.srcPort !== (forward.targetPort ?? original.dstPort)) return true;
  // An established TCP connection may outlast an outage, and no other target could continue it.
  const canMove = isUdp || (status & CT_STATUS.seenReply) === 0;
  return canMove && !forward.continuing.includes(reply.src);
}

function leadsTo({ protocol, dstPort }: Tuple, range: PortRange): boolean {
  return protocol === IP_PROTOCOL[range.protocol] && dstPort >= range.first && dstPort <= range.last;
}
