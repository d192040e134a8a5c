/** Connects the rules for confined projects to the parts of an agent. */

import { NetworksBootFilter } from '../../dataplane/firewall/drivers/boot-filter.ts';
import { surroundingsOf } from '../../dataplane/firewall/drivers/restrictions.ts';
import { ipFamily } from '../../lib/net/ip.ts';
import { serviceRuntime } from '../../runtime/engine/engine-socket.ts';
import { EgressKeeper, type HostSurroundings } from '../../services/policy/egress/egress-keeper.ts';
import { dataFiles } from '../membership/data-directory.ts';
import type { HostResources } from '../membership/host-resources.ts';
import type { LocalParts } from '../operations/operation.ts';

export function startEgressKeeper(
  agent: LocalParts,
  { system, urgentTables, start }: HostResources,
): EgressKeeper {
  const runtime = serviceRuntime(system.environment);
  return new EgressKeeper({
    engine: agent.extras.engine,
    snapshot: () => agent.network.dataPlane.snapshot,
    surroundings: () => hostSurroundings(agent),
    tables: urgentTables,
    system,
    bootFilter: runtime && new NetworksBootFilter(system.root, runtime).projects,
    path: dataFiles(start.dataDir).egress,
    log: start.log,
  });
}

export async function hostSurroundings(agent: LocalParts): Promise<HostSurroundings> {
  const { kernel, dataPlane } = agent.network;
  const { resolvers } = agent.extras;
  const interfaces = await kernel.interfaces();
  return {
    ...surroundingsOf(interfaces, dataPlane.snapshot?.memberIps ?? [], resolvers.permitted()),
    hostAddresses: interfaces.addresses.map(({ ip }) => ip).filter((ip) => ipFamily(ip) === 4),
  };
}
