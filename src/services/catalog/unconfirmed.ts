/**
 * On a network with an enforced policy, a local container is cut off from another host's containers until that host has
 * confirmed receiving its identity. This file finds those blocks, called closures. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { Unconfirmed } from '../../cluster/lists/confirmations.ts';
import { NONE } from '../../lib/collections/immutable.ts';
import { type Cidr, cidrContains, cidrLength, cidrOf } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Catalog } from './catalog.ts';
import { type NetworkWithSlice, networkAt } from './container-networks.ts';

/** The local addresses on one network that are closed to the containers of another host. */
export interface Closure extends Unconfirmed {
  readonly hostName: string;
  /** That host's part of the network. */
  readonly slice: Cidr;
}

export function closuresOn({ hosts, unconfirmed }: Catalog, network: NetworkWithSlice): readonly Closure[] {
  if (unconfirmed === undefined || network.policy !== 'enforce') return NONE;
  const closures: Closure[] = [];
  for (const { nodeId, memberName, identities } of hosts) {
    const pending = unconfirmed.get(nodeId);
    if (pending === undefined) continue;
    const addresses = pending.addresses.filter((address) => cidrContains(network.slice, address));
    if (addresses.length === 0) continue;
    // No block is needed if that host has no identities on this network: none of its containers can be mistaken for
    // another.
    const remote = identities.find(({ address }) => cidrContains(network.range, address));
    if (remote === undefined) continue;
    const slice = cidrOf(remote.address, cidrLength(network.slice));
    closures.push({ hostName: memberName, slice, addresses, hasList: pending.hasList });
  }
  return closures.length === 0 ? NONE : closures;
}

/** The closure that drops the packets between two containers, in either direction. */
export function closureBetween(closures: readonly Closure[], a: Ip, b: Ip): Closure | undefined {
  const separates = ({ addresses, slice }: Closure, local: Ip, remote: Ip): boolean =>
    cidrContains(slice, remote) && addresses.includes(local);
  return closures.find((closure) => separates(closure, a, b) || separates(closure, b, a));
}

/**
 * Whether a closure waits for a host whose container list updates arrive here. Such a host normally confirms within
 * milliseconds.
 */
export function awaitsConfirmation(catalog: Catalog): boolean {
  return allClosures(catalog).some(({ hasList }) => hasList);
}

function allClosures(catalog: Catalog): readonly Closure[] {
  return catalog.settings.networks.named.flatMap((network) => closuresOn(catalog, network));
}

/**
 * The name of the host that has this address on an enforced network, if its container list does not arrive here; else
 * null. Such a host may be blocking traffic between that address and this host's containers.
 */
export function hostWithoutList({ hosts, unconfirmed, settings }: Catalog, address: Ip): string | null {
  if (networkAt(settings.networks.named, address)?.policy !== 'enforce') return null;
  const host = hosts.find(
    ({ nodeId, identities }) =>
      unconfirmed?.get(nodeId)?.hasList === false && identities.some((each) => each.address === address),
  );
  return host === undefined || host.liveness === 'lost' ? null : host.memberName;
}

/**
 * The problem for local containers that other hosts have not confirmed. It leaves out lost hosts, which no
 * packet would reach anyway.
 */
export function unconfirmedProblem(catalog: Catalog): Problem | null {
  if (catalog.unconfirmed === undefined) return null;
  const running = { ...catalog, hosts: catalog.hosts.filter(({ liveness }) => liveness !== 'lost') };
  const closures = allClosures(running);
  if (closures.length === 0) return null;
  const closed = new Set(closures.flatMap(({ addresses }) => addresses));
  const identities = catalog.own?.identities.filter(({ address }) => closed.has(address)) ?? [];
  return problem('containers-unconfirmed', {
    containers: [...new Set(identities.map(({ name }) => name))],
    hosts: [...new Set(closures.map(({ hostName }) => hostName))],
  });
}
