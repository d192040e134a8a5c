/** Tells the firewall which interfaces the shared network's containers have on other networks. */
import { otherInterfaces } from '../../dataplane/firewall/rules/main/also-shared.ts';
import { isNetworkBridge } from '../../dataplane/firewall/rules/networks/bridge-filter.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { type NetworkRole, StartingContainers } from '../../runtime/containers/starting-containers.ts';
import { containerNetwork, isOnLease } from '../../runtime/networks/problems.ts';
import type { ExtraContext, Hooks } from './extra.ts';

export function followOtherInterfaces({ network, extras: { engine }, resources }: ExtraContext): Hooks {
  const subnets = (): readonly Cidr[] => {
    const own = containerNetwork(network.dataPlane.snapshot);
    return [...(own?.leases ?? []), ...(own?.draining ?? [])];
  };
  const roleOf: NetworkRole = (id) => {
    const networks = engine.state?.networks ?? [];
    const own = subnets();
    if (!networks.some((each) => isOnLease(each, own))) return 'other';
    const found = networks.find((each) => each.id === id);
    // Compose connects a container before a read has found its project's new network.
    if (found === undefined) return 'private';
    if (isOnLease(found, own)) return 'shared';
    return found.driver !== 'bridge' || isNetworkBridge(found.device ?? '') ? 'other' : 'private';
  };
  const starting = new StartingContainers(engine, roleOf);

  // While the runtime or the lease is unknown, the containers may run on, so they keep their permissions.
  const update = async (): Promise<void> => {
    if (engine.state === null || subnets().length === 0) return;
    const running = engine.containers.filter(
      ({ state, endpoints }) => state !== 'stopped' && endpoints.length > 1,
    );
    await resources.firewall.permit([
      ...otherInterfaces(
        running.map(({ endpoints }) => endpoints),
        subnets(),
      ),
      ...starting.macs.map((mac) => ({ mac, addresses: [], shared: [] })),
    ]);
  };
  return {
    onLeases: update,
    onEngine: () => {
      starting.noteRead();
      return update();
    },
    onEngineEvent: async (event) => (await starting.noteEvent(event)) && update(),
  };
}
