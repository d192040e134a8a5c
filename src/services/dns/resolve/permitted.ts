/** Chooses among the targets of a DNS name, preferring those that network policy lets the client reach. Pure. */

import { hasPolicy } from '../../../config/restrictions.ts';
import { cidrContains } from '../../../lib/net/cidr.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { CatalogHost } from '../../catalog/catalog.ts';
import { type NetworkWithSlice, networkAt } from '../../catalog/container-networks.ts';
import type { Client } from '../../catalog/local/local-container.ts';
import { grantsOf, identityAt, isDenied, PING, selectorsOf } from '../../catalog/permissions.ts';
import type { Directory } from './directory.ts';
import { containerOf, networkIdOf, type Target } from './target.ts';

/**
 * The targets that a client with these addresses may reach. If it may reach none, it gets all: the attempt is
 * then recorded as a denial, which tells more than a name that does not resolve.
 */
export function preferPermitted(
  targets: readonly Target[],
  clientAddresses: readonly Ip[],
  hosts: readonly CatalogHost[],
  networks: readonly NetworkWithSlice[],
): readonly Target[] {
  if (targets.length < 2 || !networks.some(({ policy }) => policy === 'enforce')) return targets;
  const permitted = targets.filter((target) => {
    const [to] = containerOf(target)?.addresses ?? [];
    const network = to && networkAt(networks, to);
    const from = network && clientAddresses.find((ip) => cidrContains(network.slice, ip));
    return !to || !from || !isDenied(hosts, networks, { from, to, ...PING });
  });
  return permitted.length > 0 ? permitted : targets;
}

/** What a policy does to a client, from the least to the most serious. */
const OBSTACLE = { none: 0, auditsSomePorts: 1, auditsAll: 2, dropsSomePorts: 3, dropsAll: 4 } as const;

/**
 * The target that policy restricts least for this client. `first` and `twins` are the same container or service on
 * different networks.
 */
export function leastRestricted(
  directory: Directory,
  client: Client,
  first: Target,
  twins: readonly Target[],
): Target {
  let best = first;
  for (const twin of twins) {
    if (obstacleTo(directory, client, twin) < obstacleTo(directory, client, best)) best = twin;
  }
  return best;
}

/**
 * How much a policy keeps a client from a target, as a value of `OBSTACLE`. A service counts as its most
 * restricted replica.
 */
function obstacleTo({ hosts, networks }: Directory, { sendsAs }: Client, target: Target): number {
  const network = networks.find(({ id }) => id === networkIdOf(target));
  if (target.kind === 'host' || sendsAs === undefined || !network || !hasPolicy(network))
    return OBSTACLE.none;
  const selectors = selectorsOf(sendsAs);
  const isEnforced = network.policy === 'enforce';
  const obstacleAt = (address: Ip): number => {
    const server = identityAt(hosts, address);
    const grants = server
      ? grantsOf(network, server).filter(({ selector }) => selectors.includes(selector))
      : [];
    if (grants.length === 0) return isEnforced ? OBSTACLE.dropsAll : OBSTACLE.auditsAll;
    if (grants.some(({ port }) => port === null)) return OBSTACLE.none;
    return isEnforced ? OBSTACLE.dropsSomePorts : OBSTACLE.auditsSomePorts;
  };
  const servers = target.kind === 'service' ? target.service.replicas : [target];
  return Math.max(OBSTACLE.none, ...servers.flatMap(({ container }) => container.addresses.map(obstacleAt)));
}
