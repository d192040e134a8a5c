/** The conclusions that follow from the sending container alone: its routes, its address, and what is unchecked. Pure. */
import { NETWORK_CAUSES, NETWORK_INCONCLUSIVE } from '../../api/problems/network-conclusions.ts';
import { SENDER_CAUSES, SENDER_INCONCLUSIVE } from '../../api/problems/sender-conclusions.ts';
import type { Conclusion, Lookup, WhyObservations } from '../../api/why.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { type MisplacedAddress, misplacedAddresses } from '../../runtime/containers/fixed-addresses.ts';
import { LABELS } from '../../runtime/networks/network-driver.ts';
import type { Endpoint, Route, Topology } from '../topology/topology.ts';
import type { HostState, NoRoute, Sender } from './observations.ts';

export function withoutRoute(sender: Sender, reason: NoRoute, { ip, owner }: WhyObservations): Conclusion {
  const { topology, container } = sender;
  if (reason === 'custom') return NETWORK_INCONCLUSIVE.customRoute(container.name, ip);
  if (reason === 'lost') return lostNetwork(sender, ip);
  const [first] = topology.endpointsOf(container);
  if (!first?.network.internal) return NETWORK_CAUSES.noRoute(container.name, ip);
  const conclusion = NETWORK_CAUSES.internal(container.name, first.network.name, ip);
  return owner.kind === 'outside' ? conclusion : { ...conclusion, code: 'networks-isolated' };
}

export function lostNetwork({ topology, container, stack }: Sender, ip: Ip | null): Conclusion {
  const [endpoint] = topology.endpointsOf(container);
  const owner = endpoint?.container ?? container;
  const hasAddress = endpoint?.addresses.some((address) => stack?.addresses.includes(address));
  if (owner !== container && !hasAddress) return SENDER_CAUSES.stranded(container.name, owner.name);
  return SENDER_CAUSES.lostRoute(container.name, owner.name, ip);
}

/**
 * The conclusion if the sender, or a destination on the same bridge, has an address outside this host's part (slice)
 * of a named network; otherwise null.
 */
export function fixedAddressFault(
  host: HostState,
  topology: Topology,
  route: Route,
  ip: Ip,
): Conclusion | null {
  const { network } = route.endpoint;
  const neighbour = topology.endpointsOn(network).find(({ addresses }) => addresses.includes(ip));
  for (const end of neighbour === undefined ? [route.endpoint] : [route.endpoint, neighbour]) {
    const misplaced = misplacementOf(topology, end);
    if (misplaced === undefined) continue;
    // The runtime's network was created for another slice, so the network is outdated and the container not at fault.
    if (network.labels[LABELS.slice] !== misplaced.slice)
      return NETWORK_CAUSES.unavailable(host.name, network.name);
    const fault = SENDER_CAUSES.outsideSlice(end.container.name, host.name, network.name, misplaced);
    // With br_netfilter, the check of source addresses also drops the packets between neighbours.
    const isUnchecked = neighbour !== undefined && (!host.filtersBridges || ip === route.source);
    return isUnchecked ? SENDER_INCONCLUSIVE.besideFixedAddress(fault) : fault;
  }
  return null;
}

function misplacementOf(topology: Topology, endpoint: Endpoint): MisplacedAddress | undefined {
  if (endpoint.named === null) return undefined;
  const used = topology.endpointsOn(endpoint.network).flatMap(({ addresses }) => addresses);
  return misplacedAddresses(endpoint.named.slice, used).find(({ address }) =>
    endpoint.addresses.includes(address),
  );
}

/** The parts of the sender that the verdict depends on, and that could not be read. */
export function uncheckedParts(sender: Sender, lookup: Lookup | undefined): readonly string[] {
  const parts = sender.stack === null ? ['interfaces and routes'] : [];
  if (lookup === undefined) return parts;
  if (sender.hostsFile === null) parts.push('/etc/hosts');
  if (sender.resolvConf === null && !lookup.isFromHostsFile) parts.push('/etc/resolv.conf');
  return parts;
}
