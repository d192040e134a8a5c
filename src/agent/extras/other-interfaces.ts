/** Tells the firewall which interfaces the shared network's containers have on other networks. */
import { otherInterfaces } from '../../dataplane/firewall/rules/main/also-shared.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { NewEndpoints } from '../../runtime/containers/new-endpoints.ts';
import { containerNetwork, isOnLease } from '../../runtime/networks/problems.ts';
import type { ExtraContext, Hooks } from './extra.ts';

export function followOtherInterfaces({ network, extras: { engine }, resources }: ExtraContext): Hooks {
  const subnets = (): readonly Cidr[] => {
    const own = containerNetwork(network.dataPlane.snapshot);
    return [...(own?.leases ?? []), ...(own?.draining ?? [])];
  };
  const isShared = (idOrName: string): boolean => {
    const found = engine.state?.networks.find(({ id, name }) => id === idOrName || name === idOrName);
    return found !== undefined && isOnLease(found, subnets());
  };
  const endpoints = new NewEndpoints(engine, isShared);

  // While the runtime or the lease is unknown, the containers may run on, so they keep their permissions.
  const update = async (): Promise<void> => {
    if (engine.state === null || subnets().length === 0) return;
    await resources.firewall.permit(otherInterfaces(endpoints.multihomed, subnets()));
  };
  return {
    onLeases: update,
    onEngine: () => {
      endpoints.noteRead();
      return update();
    },
    onEngineEvent: async (event) => (await endpoints.noteEvent(event)) && update(),
  };
}
