/**
 * This host's view of the container networks, for DNS: which network an address belongs to, and who may reach that
 * network. Pure.
 */

import { type LeaseSnapshot, subnetsOf } from '../../cluster/state/leases/lease.ts';
import {
  gatewayOf,
  hasHostAccess,
  type NamedNetwork,
  sliceOf,
} from '../../cluster/state/networks/named-network.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { type Restrictions, restrictionsOf } from '../../config/restrictions.ts';
import { type Cidr, cidrContains } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';

/** A named network of which this host has a slice. */
export interface NetworkWithSlice
  extends Pick<NamedNetwork, 'id' | 'name' | 'range' | 'internal' | 'hostAccess'>,
    Restrictions {
  readonly slice: Cidr;
  readonly gateway: Ip;
  /** Whether `hostAccess` includes this host. */
  readonly hasHostAccess?: boolean;
}

export interface ContainerNetworks {
  readonly named: readonly NetworkWithSlice[];
  /** The ranges of the shared network. */
  readonly sharedRanges: readonly Cidr[];
  /** This host's addresses on the bridges of all these networks. */
  readonly gateways: readonly Ip[];
}

export function containerNetworks(snapshot: LeaseSnapshot<NetworkConfig> | null): ContainerNetworks {
  const { config, own = null, networks } = snapshot ?? {};
  const slot = networks?.slots.find(({ nodeId }) => nodeId === own?.nodeId)?.slot;
  const named = (networks?.list ?? []).flatMap((network) => {
    const { id, name, range, internal, hostAccess } = network;
    const isOwnAccess = own !== null && hasHostAccess(network, own.nodeId);
    const access = { ...(hostAccess && { hostAccess }), ...(isOwnAccess && { hasHostAccess: true }) };
    const slice = slot === undefined ? null : sliceOf(range, slot);
    if (slice === null) return [];
    const gateway = gatewayOf(slice);
    return { id, name, range, internal, slice, gateway, ...access, ...restrictionsOf(network) };
  });
  return {
    named,
    sharedRanges: [config?.Network, config?.IPv6Network].filter((range) => range !== undefined),
    gateways: [...(own === null ? [] : subnetsOf(own)), ...named.map(({ slice }) => slice)].map(gatewayOf),
  };
}

export function networkAt(named: readonly NetworkWithSlice[], ip: Ip): NetworkWithSlice | undefined {
  return named.find(({ range }) => cidrContains(range, ip));
}

/**
 * Whether the agent may forward a container's query to the resolver that it was sent to. A forwarded query comes from
 * the host, so without this check it could carry data out of an internal network, or from one network into another.
 */
export function mayPassOn({ named, sharedRanges, gateways }: ContainerNetworks, from: Ip, to: Ip): boolean {
  const source = networkAt(named, from);
  const destination = networkAt(named, to);
  if (source?.internal) return false;
  if (source === destination || gateways.includes(to)) return true;
  return destination === undefined && !sharedRanges.some((range) => cidrContains(range, to));
}
