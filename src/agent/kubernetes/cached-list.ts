/**
 * Checks a list of Nodes from the API server's cache against this node's routes and cached leases, because the list
 * may be older than they are.
 */
import { isDeepStrictEqual } from 'node:util';
import { subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NodeLease } from '../../cluster/state/leases/node-record.ts';
import { networksOf } from '../../config/network-config.ts';
import { type Cidr, cidrCovers } from '../../lib/net/cidr.ts';
import { unlessMalformed } from '../../lib/text/strict-json.ts';
import { MAIN_TABLE } from '../../linux/ownership.ts';
import { readLease } from './annotations.ts';
import type { NodeResources } from './node-resources.ts';
import type { CachedListCheck } from './node-watch.ts';

/**
 * Creates the check for a cached list. It accepts a list that has this Node, and would neither remove a route nor
 * change a cached lease.
 */
export async function prepareCachedListCheck(resources: NodeResources): Promise<CachedListCheck> {
  const { cache, config, options } = resources;
  const { leases } = cache;
  const inUse = [...(await readRoutedSubnets(resources)), ...(leases ? subnetsOf(leases.own.lease) : [])];
  return (nodes) => {
    const usable = [...nodes.values()].flatMap(
      (node) => unlessMalformed(() => readLease(node, config)) ?? [],
    );
    const subnets = new Set(usable.flatMap(({ lease }) => subnetsOf(lease)));
    const byName = new Map(usable.map(({ name, lease }) => [name, lease]));
    const isUnchanged = ({ name, lease }: NodeLease): boolean => isDeepStrictEqual(byName.get(name), lease);
    return (
      nodes.has(options.name) &&
      inUse.every((subnet) => subnets.has(subnet)) &&
      (leases?.peers ?? []).every(isUnchanged)
    );
  };
}

/** The subnets to which an earlier agent or flanneld has left a route. */
async function readRoutedSubnets({ kernel, config }: NodeResources): Promise<readonly Cidr[]> {
  const { routes } = await kernel.read();
  let found = routes.filter(({ table, type }) => table === MAIN_TABLE && type === 'unicast');
  for (const network of networksOf(config)) {
    const foreign = await kernel.foreignRoutes(network);
    found = found.concat(foreign.filter(({ dst, via }) => via !== null && cidrCovers(network, dst)));
  }
  return found.map(({ dst }) => dst);
}
