/** Finds the local container networks into which the kernel routes the addresses of other hosts. Pure. */
import type { CoveringNetwork } from '../../api/problems/covered-hosts.ts';
import type { PeerAddress } from '../../dataplane/kernel/misrouted.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { bridgeRanges, type Interfaces } from '../../lib/net/bridges.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';

/** Matches the names of Docker's and Podman's bridges. This works even while the runtime is stopped. */
const RUNTIME_BRIDGE = /^(docker0|docker_gwbridge|br-[\da-f]{12}|podman\d+)$/;

export interface RoutedPeer extends PeerAddress {
  /** The interface of the kernel's route to the address; null if there is none, or if it has a gateway. */
  readonly link: string | null;
}

export function coveringNetworks(
  peers: readonly RoutedPeer[],
  interfaces: Interfaces,
  networks: readonly Pick<EngineNetwork, 'name' | 'device'>[],
): readonly CoveringNetwork[] {
  const byLink = groupBy(peers, ({ link }) => link);

  return bridgeRanges(interfaces).flatMap(({ bridge, range }) => {
    const hosts = byLink.get(bridge)?.filter(({ ip }) => cidrContains(range, ip)) ?? [];
    const network = networks.find(({ device }) => device === bridge)?.name ?? null;
    const isOfRuntime = network !== null || RUNTIME_BRIDGE.test(bridge);
    if (hosts.length === 0 || !isOfRuntime || leadsToMachines(bridge, interfaces)) return [];
    return { network, bridge, subnet: range, hosts };
  });
}

/**
 * Whether a bridge has a port other than a veth, such as a NIC or a virtual machine. Other hosts may really be
 * reachable through such a bridge, even if it belongs to a Docker network.
 */
function leadsToMachines(bridge: string, { links }: Interfaces): boolean {
  const index = links.find(({ name }) => name === bridge)?.index;
  return links.some(({ master, kind }) => master === index && kind !== 'veth');
}
