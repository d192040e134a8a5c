/** The services of the cluster as commands show them. */

import type { ServiceEntry } from '../../api/networks.ts';
import type { Service } from '../../services/catalog/catalog.ts';
import { activeReplicas, preferredReplicas } from '../../services/catalog/services.ts';
import type { LocalParts } from './agent-parts.ts';

export function listServices(agent: LocalParts): readonly ServiceEntry[] {
  const { services } = agent.extras;
  const { dataPlane } = agent.network;
  const networks = new Map(dataPlane.snapshot?.networks?.list.map(({ id, name }) => [id, name]));
  return (services?.catalog.services ?? []).map((service) => {
    const { name, network, address, project } = service;
    return {
      name,
      network: networks.get(network) ?? network,
      address,
      project,
      replicas: replicasOf(service),
    };
  });
}

function replicasOf(service: Service): ServiceEntry['replicas'] {
  const active = new Set(activeReplicas(service));
  const preferred = new Set(preferredReplicas(service));
  return service.replicas.flatMap((replica) => {
    const { host, container } = replica;
    const node = { id: host.nodeId, name: host.memberName };
    const [name = ''] = container.names;
    const isStandby = active.has(replica) && preferred.size > 0 && !preferred.has(replica);
    const use = isStandby ? { active: false, standby: true } : { active: active.has(replica) };
    return container.addresses.map((address) => ({ node, name, address, ...use }));
  });
}
