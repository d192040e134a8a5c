/**
 * Finds addresses and routes of this host that lie in the container network and belong to another program: they would
 * break containers, or be broken by them. The bridges that have this host's subnet are no conflict. Pure.
 */

import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { EXIT, shortList, type UserError, userError } from '../../lib/errors.ts';
import { type Cidr, cidrContains, cidrCovers, cidrLength, hostCidr } from '../../lib/net/cidr.ts';
import type { ActualRoute, ActualState } from '../../linux/kernel.ts';
import { isMarked, LOOPBACK_METRIC, wasMadeByUs } from '../../linux/ownership.ts';
import { subnetBridges } from '../../runtime/networks/subnet-bridges.ts';
import { type FlannelNetwork, isFlannelRoute, looksLikeFlannel, NO_FLANNEL } from './flannel.ts';

const NAMED_MAX = 3;

export interface NetworkConflicts {
  /** Why the network cannot be used here (exit code 7); null if it can. */
  readonly conflict: UserError | null;
  /**
   * Warnings about wider routes that cover the container network. Our routes are more specific and win, so any machine
   * behind such a route that has an address in the container network becomes unreachable.
   */
  readonly warnings: readonly Problem[];
}

/**
 * Finds the conflicts with the container network. `foreign` lists other programs' routes that overlap it. The devices
 * and routes that `flannel` describes are no conflict, because we take them over. Nor are the bridges in the subnets
 * that this host has `held`.
 */
export function networkConflicts(
  network: Cidr,
  actual: ActualState,
  foreign: readonly ActualRoute[],
  flannel: FlannelNetwork = NO_FLANNEL,
  held: readonly Cidr[] = [],
): NetworkConflicts {
  const { addresses, routes } = foreignUses(network, actual, foreign, flannel, held);
  const inside = routes.filter(({ dst }) => cidrCovers(network, dst));
  const around = routes.filter(
    ({ dst }) => cidrLength(dst) > 0 && dst !== network && cidrCovers(dst, network),
  );
  const isFlannel =
    addresses.some(({ iface }) => looksLikeFlannel(iface, null)) ||
    inside.some((route) => looksLikeFlannel(route.iface, route));
  const uses = [
    ...addresses.map(({ ip, prefixLength, iface }) => `the address ${ip}/${prefixLength} on ${iface}`),
    ...inside.map(({ dst, iface }) => `the route to ${dst}${iface === null ? '' : ` on ${iface}`}`),
  ];
  return {
    conflict: conflict(network, uses, isFlannel),
    warnings: around.map(({ dst, iface, via }) => problem('network-covered', { dst, via, iface, network })),
  };
}

/**
 * The ranges of the network that this host uses for other things. Empty if flannel has left a device or a
 * route there: the user should then take over flannel's network, not avoid it.
 */
export function usedRanges(
  network: Cidr,
  actual: ActualState,
  foreign: readonly ActualRoute[],
  flannel: FlannelNetwork,
  held: readonly Cidr[],
): readonly Cidr[] {
  const { addresses, routes } = foreignUses(network, actual, foreign, NO_FLANNEL, held);
  const hasFlannel =
    addresses.some(({ iface }) => looksLikeFlannel(iface, null)) ||
    routes.some((route) => isFlannelRoute(route, flannel));
  return hasFlannel ? [] : [...addresses.map(({ ip }) => hostCidr(ip)), ...routes.map(({ dst }) => dst)];
}

function foreignUses(
  network: Cidr,
  actual: ActualState,
  foreign: readonly ActualRoute[],
  flannel: FlannelNetwork,
  held: readonly Cidr[],
): { readonly addresses: ActualState['addresses']; readonly routes: readonly ActualRoute[] } {
  const ours = actual.links.filter(wasMadeByUs).map(({ name }) => name);
  const exempt = new Set([...subnetBridges(actual, held), ...ours, ...flannel.devices]);
  const addresses = actual.addresses.filter(
    (address) =>
      cidrContains(network, address.ip) &&
      !exempt.has(address.iface) &&
      !(address.iface === 'lo' && isMarked(address)),
  );
  const routes = foreign.filter(
    (route) => !isOfMarkedAddress(route) && !exempt.has(route.iface ?? '') && !isFlannelRoute(route, flannel),
  );
  return { addresses, routes };
}

/** Whether a route is the one that the kernel adds for tsflannel's IPv6 address on `lo`. */
function isOfMarkedAddress({ iface, metric }: ActualRoute): boolean {
  return iface === 'lo' && metric === LOOPBACK_METRIC;
}

function conflict(network: Cidr, uses: readonly string[], isFlannel: boolean): UserError | null {
  if (uses.length === 0) return null;
  return userError(
    'network-in-use',
    EXIT.conflict,
    `The container network ${network} is in use on this host: ${shortList(uses, NAMED_MAX)}.`,
    isFlannel
      ? 'If flannel left it behind, create the cluster with --import-flannel and join with --adopt-flannel. ' +
          'Otherwise choose another --network for "init", or remove the conflicting address or route.'
      : "Remove the conflicting address or route, or change the cluster's network: " +
          '--network for "init", or "tsflannel config set" on a voter.',
  );
}
