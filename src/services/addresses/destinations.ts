/** Where the connections to each service address go, and which conntrack entries contradict that. Pure. */
import { cached } from '../../lib/collections/immutable.ts';
import { compareIp, type Ip } from '../../lib/net/ip.ts';
import { type ConntrackEntry, CT_STATUS, IP_PROTOCOL } from '../../linux/netlink/conntrack/conntrack.ts';
import type { HostedContainer, Service } from '../catalog/catalog.ts';
import { activeReplicas, preferredReplicas } from '../catalog/services.ts';
import type { BalancedService } from './balancing-table.ts';

export type Destinations = Omit<BalancedService, 'local'>;

export const destinationsOf: (service: Service) => BalancedService = cached((service) => {
  const preferred = preferredReplicas(service);
  const chosen = preferred.length > 0 ? preferred : activeReplicas(service);
  const active = chosen.filter(({ host }) => !host.isOutdated);
  const reachable = service.replicas.filter(({ host }) => host.liveness !== 'lost');
  return {
    address: service.address,
    active: addressesOf(active),
    local: addressesOf(active.filter(({ host }) => host.isOwn)),
    reachable: addressesOf(reachable),
    ...(active.length === 0 && chosen.length > 0 && { awaitsList: true }),
  };
});

/** Whether a change may leave conntrack entries that lead nowhere. A new address has no `before`. */
export function mayStrand(before: Destinations | undefined, now: Destinations): boolean {
  if (before === undefined) return true;
  if (before === now) return false;
  const hasLostActive = before.active.some((ip) => !now.active.includes(ip));
  const hasLostReachable = before.reachable.some((ip) => !now.reachable.includes(ip));
  return hasLostActive || hasLostReachable;
}

/**
 * Whether a conntrack entry ties a client to a withdrawn replica. Deleting such an entry lets the client's next
 * packet choose another replica.
 */
export function isStranded(
  byAddress: ReadonlyMap<Ip, Destinations>,
  { original, reply, status }: Pick<ConntrackEntry, 'original' | 'reply' | 'status'>,
): boolean {
  const destinations = byAddress.get(original.dst);
  if (destinations === undefined || destinations.active.includes(reply.src)) return false;
  const hasReply = (status & CT_STATUS.seenReply) !== 0;
  const isReachable = destinations.reachable.includes(reply.src);
  // Keep an established TCP connection: it may outlast an outage, and no other replica could continue it. Also keep a
  // handshake with a reachable replica, because it may complete before its entry is deleted.
  if (original.protocol === IP_PROTOCOL.tcp) return !hasReply && !isReachable;
  return !hasReply || !isReachable;
}

function addressesOf(replicas: readonly HostedContainer[]): readonly Ip[] {
  return replicas.flatMap(({ container }) => container.addresses).sort(compareIp);
}
