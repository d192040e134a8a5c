/** Finds the bridge port of each local container on a network with a policy. */
import { BRIDGE_PREFIX, bridgeOf } from '../../cluster/state/networks/named-network.ts';
import { isMatchable } from '../../linux/firewall/interface-names.ts';
import type { System } from '../../linux/system.ts';
import type { NetworkWithSlice } from '../catalog/container-networks.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import type { Binding } from './port-table.ts';

/** A running container whose port or MAC on a network is not known. */
interface UnboundContainer {
  readonly name: string;
  readonly networkId: string;
}

export interface Bindings {
  readonly bound: readonly Binding[];
  readonly unbound: readonly UnboundContainer[];
}

/**
 * Binds each running container's address to its bridge port and MAC. A port is found by the container's
 * process, and never by its frames, which it could forge. Throws a NetlinkError.
 */
export async function readBindings(
  system: Pick<System, 'findBridgePorts'>,
  containers: readonly LocalContainer[],
  networks: readonly NetworkWithSlice[],
  before: Bindings,
): Promise<Bindings> {
  const running = containers.filter(({ isRunning }) => isRunning);
  const attached = running.flatMap((container) =>
    container.attachments.flatMap(({ network: id, addresses: [address], mac }) => {
      const network = networks.find((each) => each.id === id);
      return network && address ? { container, network, address, mac } : [];
    }),
  );
  const pids = attached.map(({ container }) => container.pid).filter((pid) => pid > 0);
  const found = pids.length === 0 ? [] : await system.findBridgePorts(BRIDGE_PREFIX, pids);
  const ports = found.filter(({ name }) => isMatchable(name));

  const bound: Binding[] = [];
  const unbound: UnboundContainer[] = [];
  for (const { container, network, address, mac } of attached) {
    const port = ports.find((each) => each.pid === container.pid && each.bridge === bridgeOf(network));
    // Keep the earlier binding if a failed inspection hides the pid. That is safe, because a port's index is never
    // reused.
    const earlier =
      container.pid === 0 && before.bound.find((each) => each.address === address && each.mac === mac);
    if (earlier) bound.push(earlier);
    else if (port !== undefined && mac !== undefined)
      bound.push({ port: port.index, portName: port.name, mac, address });
    else if (container.listing.isServing) unbound.push({ name: container.name, networkId: network.id });
  }
  return { bound, unbound };
}
