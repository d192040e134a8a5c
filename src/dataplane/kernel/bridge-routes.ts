/**
 * Finds bridges to which the kernel does not route the packets for their containers. The bridge's route has then been
 * deleted, or a foreign route overrides it. Probes do not notice that, because they end at the host.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { hasPorts, type Interfaces } from '../../lib/net/bridges.ts';
import { type Cidr, cidrBase, cidrContains, cidrCovers, cidrOf } from '../../lib/net/cidr.ts';
import { ipAdd } from '../../lib/net/ip.ts';
import type { ActualRoute, Kernel } from '../../linux/kernel.ts';
import { isOurRoute, MAIN_TABLE } from '../../linux/ownership.ts';

/**
 * The offsets in a subnet of the addresses whose routes are looked up: those of the first two containers. Two are
 * needed, because a foreign route for a single container is the administrator's choice and is not reported.
 */
const SAMPLE_OFFSETS = [2, 3];

/** This host's part of the shared network or of a named one. */
export interface BridgedSubnet {
  readonly bridge: string;
  readonly subnet: Cidr;
}

/**
 * A problem for each bridge to which its containers' packets are not routed. Skips a bridge that is down or
 * lacks its address, which another problem reports. Rejects with a KernelError.
 */
export async function bridgeRouteProblems(
  kernel: Pick<Kernel, 'match'>,
  interfaces: Interfaces,
  subnets: readonly BridgedSubnet[],
): Promise<readonly Problem[]> {
  const problems: Problem[] = [];

  for (const { bridge, subnet } of subnets) {
    const address = interfaces.addresses.find(
      ({ iface, ip, prefixLength }) => iface === bridge && cidrCovers(cidrOf(ip, prefixLength), subnet),
    );
    if (address === undefined || !needsMainRoute(interfaces, bridge)) continue;

    const samples = SAMPLE_OFFSETS.map((offset) => ipAdd(cidrBase(subnet), offset));
    const routes = await kernel.match(samples);
    if (!routes.every((route) => leadsAway(route, bridge))) continue;

    const range = cidrOf(address.ip, address.prefixLength);
    const overriding = routes.find((route) => route && !isOurRoute(route) && cidrCovers(range, route.dst));
    if (overriding && !samples.every((ip) => cidrContains(overriding.dst, ip))) continue;
    problems.push(
      problem('bridge-unrouted', { bridge, range, gateway: address.ip, foreign: overriding?.dst ?? null }),
    );
  }
  return problems;
}

/**
 * Whether a bridge is in use, and so needs a route in the main table. A bridge with a master is in a VRF,
 * whose table has its route.
 */
function needsMainRoute(interfaces: Interfaces, bridge: string): boolean {
  const link = interfaces.links.find(({ name }) => name === bridge);
  return link?.up === true && !link.master && hasPorts(interfaces, bridge);
}

/**
 * Whether a route is missing, or is in the main table and leads elsewhere than the bridge. Another table does
 * not count: the routing rule that chose it may apply only to the host's own packets.
 */
function leadsAway(route: ActualRoute | null, bridge: string): boolean {
  return route === null || (route.table === MAIN_TABLE && route.iface !== bridge);
}
