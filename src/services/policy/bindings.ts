/** Finds the bridge port of each local container on a network with a policy. */
import { bridgeOf } from '../../cluster/state/networks/named-network.ts';
import { isMatchable } from '../../linux/firewall/interface-names.ts';
import type { NetworkWithSlice } from '../catalog/container-networks.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import type { ContainerPorts } from './container-ports.ts';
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

/** Binds each running container's address to its bridge port and MAC. Rejects with a KernelError. */
export async function readBindings(
  search: Pick<ContainerPorts, 'find'>,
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
  const ports = attached.length === 0 ? null : await search.find(containers);

  const bound: Binding[] = [];
  const unbound: UnboundContainer[] = [];
  for (const { container, network, address, mac } of attached) {
    const port = ports
      ?.get(container.pid)
      ?.find(({ bridge, name }) => bridge === bridgeOf(network) && isMatchable(name));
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
