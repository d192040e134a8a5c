/** The direct path: a route whose next hop is the peer itself, on one L2. Pure. */
import type { Route } from '../kernel/desired-state.ts';
import { MAIN_TABLE, PROBE_TABLE_DIRECT, ROUTE_METRIC } from '../kernel/ownership.ts';
import { cidrBase, hostCidr } from '../net/cidr.ts';
import type { HostInterface } from '../path/interface-selection.ts';
import type { LeaseSide } from '../state/lease.ts';

/** The route that containers' packets take. `mtu` is the longest packet that is known to get through. */
export function directRoute(host: HostInterface, { subnet, publicIp }: LeaseSide, mtu: number): Route {
  return {
    table: MAIN_TABLE,
    dst: subnet,
    type: 'unicast',
    via: publicIp,
    iface: host.iface,
    onlink: false,
    // No preferred source: this host's ICMP errors would come from it, and a traceroute would not show the host's address.
    // What a host itself sends to a remote container therefore comes from its own address, which the accept rules know.
    src: null,
    // Without an MTU here, hosts with unequal jumbo frames on one L2 lose every large packet silently.
    mtu: mtu < host.mtu ? mtu : null,
    metric: ROUTE_METRIC,
  };
}

/** The route that probes of the direct path take, whichever path packets use now: to the address in the peer's subnet
 *  at which its kernel answers. */
export function directProbeRoute(host: HostInterface, peer: LeaseSide): Route {
  const dst = hostCidr(cidrBase(peer.subnet));
  return { ...directRoute(host, peer, host.mtu), table: PROBE_TABLE_DIRECT, dst };
}
