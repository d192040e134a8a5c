/** Finds containers that have the same MAC address on one bridge, which then delivers to only one of them. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Mac } from '../../lib/net/mac.ts';
import type { EngineNetwork } from '../engine/engine.ts';
import type { ListedContainer } from './containers.ts';

export interface SharedMac {
  readonly mac: Mac;
  /** The name of the runtime's network. */
  readonly network: string;
  readonly holders: readonly { readonly name: string; readonly address: Ip }[];
}

export function findSharedMacs(
  containers: readonly ListedContainer[],
  networks: readonly EngineNetwork[],
): readonly SharedMac[] {
  // Only bridges count, because with ipvlan all containers have the MAC of the host's interface.
  const bridges = networks.filter(({ driver }) => driver === 'bridge');
  const namesById = new Map(bridges.map(({ id, name }) => [id, name]));
  const running = containers.filter(({ state }) => state !== 'stopped');
  const interfaces = running.flatMap(({ name, endpoints }) =>
    endpoints.flatMap(({ network: id, mac, addresses: [address] }) => {
      const network = namesById.get(id);
      return network && mac && address ? { network, mac, name, address } : [];
    }),
  );
  const groups = groupBy(interfaces, ({ network, mac }) => `${network} ${mac}`);
  return [...groups.values()].flatMap((holders) => {
    const [{ network, mac, address }] = holders;
    // The containers of a pod share one interface.
    return holders.every((each) => each.address === address) ? [] : { mac, network, holders };
  });
}

export function sharedMacProblem({ mac, network, holders }: SharedMac): Problem {
  const containers = holders.map(({ name }) => name).sort();
  return problem('container-mac-shared', { mac, network, containers });
}
