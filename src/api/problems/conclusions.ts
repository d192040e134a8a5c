/** The conclusions that `tsflannel why` can reach, with their codes and texts. src/diagnose/why/conclusion.ts picks one. */

import type { Conclusion } from '../why.ts';
import { ALLOWED_SOURCES_EFFECT } from './allowed-sources.ts';
import type { CauseCode } from './cause-codes.ts';
import { describePeerFault, type PeerFault } from './peer-fault.ts';

/** `here` is the sending host, and `there` the host that holds the target address. */
export type Side = 'here' | 'there';

/** The host on which a fault was found. */
export interface Place {
  readonly host: string;
  readonly side: Side;
}

/** Matches a rule in one of the runtime's own chains or tables. DOCKER-USER is the administrator's. */
const RUNTIME_RULE: RegExp =
  /-A (DOCKER(?!-USER)|NETAVARK)|\b(docker-bridges|netavark)\b|! -i (br-|tsfl-|docker)\S+ -j DROP/;

/** The causes of lost packets, other than the faults that cut off a whole peer. */
export const CAUSES = {
  outside: (ip: string, networks: readonly string[], allowedBy: string | undefined): Conclusion => {
    const text = `${ip} is not in the container network (${networks.join(', ')}), so tsflannel does not route packets to it.`;
    const route = `"ip route get ${ip}" shows the route that this host uses.`;
    return allowedBy === undefined
      ? cause(
          'outside',
          text,
          `${route} To let an external host connect to containers, add it to "AllowedSources". ${ALLOWED_SOURCES_EFFECT}`,
        )
      : cause(
          'outside',
          `${text} It may connect to containers, because "AllowedSources" has ${allowedBy}.`,
          `${route} That host needs a route to the container network through a cluster member.`,
        );
  },
  noLease: (ip: string, reservedFor: string | null): Conclusion =>
    cause(
      'no-lease',
      `${ip} is in a subnet that is not assigned to any host.${reservedFor === null ? '' : ` It is reserved for ${reservedFor}.`}`,
      'List the assigned subnets with "tsflannel lease ls".',
    ),
  noBridge: ({ host, side }: Place): Conclusion =>
    cause(
      `no-bridge-${side}`,
      `No bridge on ${host} uses the host's subnet, so it has no containers on the network.`,
      `Start Docker on ${host}, and run "tsflannel docker-opts --apply" there.`,
    ),
  forwardingOff: ({ host, side }: Place, iface: string, family: 4 | 6): Conclusion =>
    cause(
      `forwarding-${side}`,
      `IP forwarding is off for ${iface} on ${host}.`,
      `Run "sysctl net/ipv${family}/conf/${family === 4 ? iface : 'all'}/forwarding=1" on ${host}.`,
    ),
  reversePath: (host: string, iface: string): Conclusion =>
    cause(
      'reverse-path',
      `The reverse path filter (rp_filter) on ${host} drops packets that arrive on ${iface}, because the return route uses another interface.`,
      `Run "sysctl net/ipv4/conf/${iface}/rp_filter=2" on ${host}.`,
    ),
  noRoute: ({ host, side }: Place): Conclusion =>
    cause(
      `no-route-${side}`,
      `Host ${host} has no route for the packets.`,
      `Check "tsflannel routes" and "tsflannel status" on ${host}.`,
    ),
  foreignRoute: (host: string, dst: string, nextHop: string): Conclusion =>
    cause(
      'foreign-route',
      `A foreign route on ${host} diverts the packets: ${dst}${nextHop}.`,
      `Find it with "ip route show table all ${dst}" on ${host}, and remove it. A Docker network or another program may be using part of the container network.`,
    ),
  /** A firewall rule drops the packets. `port` is the TCP port that was examined; null for a ping. */
  firewall: ({ host, side }: Place, rule: string, port: number | null): Conclusion =>
    cause(
      `firewall-${side}`,
      `A firewall rule on ${host} ${port === null ? 'drops the packets' : `blocks TCP port ${port}`}: ${rule}`,
      RUNTIME_RULE.test(rule)
        ? `Keep that rule, which protects the container runtime's networks. Put the two containers on one network, or run "tsflannel doctor" on ${host} if they are.`
        : `On ${host}, accept ${port === null ? 'the packets' : `TCP port ${port}`} between the two addresses before that rule.`,
    ),
  noContainer: ({ host, side }: Place, ip: string): Conclusion =>
    cause(
      `nobody-${side}`,
      `No container on ${host} has the address ${ip}.`,
      `Look up the address with "docker ps" and "docker inspect" on ${host}.`,
    ),
  containerSilent: (host: string, ip: string): Conclusion =>
    cause(
      'container-silent',
      `${ip} exists on ${host}, but does not reply to pings, even from its own host.`,
      'Check the firewall inside the container. If it only ignores pings, test a port with "tsflannel why ADDRESS:PORT".',
    ),
  portClosed: (host: string, ip: string, port: number): Conclusion =>
    cause(
      'port-closed',
      `${ip} on ${host} is reachable, but refuses connections to TCP port ${port}.`,
      `Check that the service is running, and listens on port ${port} on all addresses, not only on localhost. Use the container's port, not the published one.`,
    ),
  addressClosed: (host: string, ip: string, client: string): Conclusion =>
    cause(
      'address-closed',
      `${ip} on ${host} has changed hands, and refuses new connections from ${client} until that host has confirmed the change and its DNS caches have expired.`,
      `That normally takes three seconds. If it lasts, ${client} does not receive the container list of ${host}; "tsflannel status" on both hosts gives the reason.`,
    ),
  portGone: (host: string, ip: string, container: string): Conclusion =>
    cause(
      'address-closed',
      `${ip} of ${container} on ${host} is bound to a bridge port that no longer exists, so other hosts cannot connect to it.`,
      `Restart ${container} on ${host}.`,
    ),
  portFiltered: (host: string, ip: string, port: number): Conclusion =>
    cause(
      'port-filtered',
      `${ip} on ${host} replies to pings, but not to connections to TCP port ${port}. No rule that forwards container traffic on the hosts drops them.`,
      `Check the firewall inside the container, and any firewall between the hosts, for TCP port ${port}.`,
    ),
} as const;

/** Why the other host's observations are missing. */
export const NO_VIEW = {
  silent: 'its agent is not responding',
  apart: 'no voter forwarded the request to it',
  old: 'its agent is too old for this request',
  busy: 'its agent has received too many requests',
} as const;

/** Adds a possible cause to the conclusion about a port, if the agent of its host has not responded. */
export function consideringClosedAddress(conclusion: Conclusion, host: string): Conclusion {
  const text = `If the container has started while the agent of ${host} was stopped or unreachable, its address may be closed until that agent responds.`;
  return { ...conclusion, text: `${conclusion.text} ${text}` };
}

/** The cases in which the evidence does not prove a cause. */
export const INCONCLUSIVE = {
  kernelUnreadable: (ip: string): Conclusion =>
    unknown(`Cannot look up ${ip} in the kernel of this host.`, 'Check "tsflannel status".'),
  kernelRejects: (host: string, iface: string | null, errno: string): Conclusion =>
    unknown(
      `The kernel of ${host} rejects packets that arrive on ${iface} (${errno}).`,
      `Check the addresses and routes of ${host}.`,
    ),
  unclearRule: (host: string, rule: string): Conclusion =>
    unknown(
      `A firewall rule on ${host} may drop the packets: ${rule}`,
      'Check that rule; no other fault was found.',
    ),
  unreadableRules: (host: string): Conclusion =>
    unknown(
      `The firewall rules of ${host} cannot be read, and may drop the packets.`,
      `Run "tsflannel doctor" on ${host}; no other fault was found.`,
    ),
  testDropped: (
    host: string,
    ip: string,
    drop: { rule: string; isCertain: boolean },
    advice: string,
  ): Conclusion =>
    unknown(
      `Cannot test ${ip}, because a firewall rule on ${host} (${drop.rule}) ${drop.isCertain ? 'drops' : 'may drop'} the test's outgoing packets. That rule applies to the host's own programs, and not to containers on a bridge.`,
      `To test the address, accept those packets on ${host}. ${advice}`,
    ),
  onlyHostPasses: ({ text, fix }: Conclusion): Conclusion =>
    unknown(`This host reaches the address, but its containers may not. ${text}`, fix),
  noPath: (host: string, reason: keyof typeof NO_VIEW | 'view'): Conclusion =>
    unknown(
      `No path to ${host} works, and that host could not be examined${reason === 'view' ? '' : `: ${NO_VIEW[reason]}`}.`,
      `Run this command again, or run "tsflannel doctor" on ${host}.`,
    ),
  noView: (host: string, ip: string, reason: keyof typeof NO_VIEW): Conclusion =>
    unknown(
      `${ip} does not reply, and its host ${host} could not be examined: ${NO_VIEW[reason]}.`,
      `Run "tsflannel why ${ip}" and "tsflannel doctor" on ${host}.`,
    ),
  onlyOwnHost: (host: string, ip: string): Conclusion =>
    unknown(
      `${ip} replies to ${host} but not to this host, and no fault was found.`,
      `Check the routes and the firewall inside the container: its default route must lead to ${host}.`,
    ),
  noReply: (host: string, ip: string): Conclusion =>
    unknown(
      `${ip} does not reply, and no fault was found.`,
      `Check the container on ${host}, or run this command again in ten seconds.`,
    ),
} as const;

/** The conclusion for a fault that cuts off a peer, in the words of `status`. `self` is the name of this host. */
export function peerConclusion(fault: Exclude<PeerFault, { kind: 'unexamined' }>, self: string): Conclusion {
  const { text, fix } = describePeerFault(fault);
  switch (fault.kind) {
    case 'link-down':
      return cause('link-down-here', text, fix);
    case 'no-route':
      return cause('no-route-here', text, fix);
    case 'address-taken':
    case 'no-key':
    case 'no-path':
      return cause('no-way', text, fix);
    case 'address-covered':
      return cause('foreign-route', text, fix);
    case 'tunnel-rule':
    case 'probe-rule':
      return cause(fault.host === self ? 'firewall-here' : 'firewall-there', text, fix);
    case 'conntrack-full':
      return cause('conntrack-full', text, fix);
    case 'wrong-address':
      return cause('wrong-address', text, fix);
    case 'tunnel-blocked':
    case 'direct-blocked':
    case 'public-port-closed':
    case 'outgoing-udp-blocked':
      return cause('network-drops', text, fix);
    case 'no-relay':
      return cause('no-relay', text, fix);
    case 'no-ping-reply':
      return unknown(text, fix);
    case 'host-down':
      return cause('peer-silent', text, fix);
  }
}

export function works(code: 'works' | 'local', text: string): Conclusion {
  return { kind: 'works', code, text, fix: '' };
}

export function cause(code: CauseCode, text: string, fix: string): Conclusion {
  return { kind: 'cause', code, text, fix };
}

export function unknown(text: string, fix: string): Conclusion {
  return { kind: 'unknown', code: 'unknown', text, fix };
}

/**
 * Combines two causes. The fix of `first`, which opens access to something, is left out: it would not help until
 * `further` is fixed.
 */
export function withFurtherObstacle(first: Conclusion, further: Conclusion): Conclusion {
  const text = `${first.text} That is not the only obstacle. ${further.text}`;
  return { ...first, text, fix: `${further.fix} Then run this command again.` };
}
