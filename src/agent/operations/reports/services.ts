/** The services of the cluster as commands show them. */
import type { ServiceEntry } from '../../../api/networks.ts';
import { activeReplicas } from '../../../services/addresses/services.ts';
import { nodeRef, type RunningAgent } from '../operation.ts';

export function listServices({ names, dataPlane, replica }: RunningAgent): readonly ServiceEntry[] {
  if (!names?.services.length) return [];
  const unverified = dataPlane.peersIn('unproven');
  const networks = new Map(dataPlane.snapshot?.networks?.list.map(({ id, name }) => [id, name]));
  return names.services.map((service) => {
    const { name, network, address, project } = service;
    const active = new Set(activeReplicas(service, unverified));
    const replicas = service.replicas.flatMap((target) => {
      const { names: [name = ''] = [], addresses = [] } = target.container ?? {};
      const node = nodeRef(replica, target.host.nodeId);
      return addresses.map((address) => ({ node, name, address, active: active.has(target) }));
    });
    return { name, network: networks.get(network) ?? network, address, project, replicas };
  });
}
