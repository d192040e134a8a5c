/** Starts the firewall rules that limit the outbound traffic of Compose projects (`--egress-projects`). */

import { environmentOf } from '../../dataplane/firewall/drivers/restrictions.ts';
import { BootFilters } from '../../dataplane/firewall/standby/boot-filters.ts';
import { ipFamily } from '../../lib/net/ip.ts';
import { serviceRuntime } from '../../runtime/engine/engine-socket.ts';
import { EgressKeeper, type HostEnvironment } from '../../services/policy/egress/egress-keeper.ts';
import { dataFiles } from '../membership/data-directory.ts';
import type { LocalParts } from './agent-parts.ts';
import type { ExtraContext, Hooks } from './extra.ts';
import { firewallEngine } from './firewall-engine.ts';

export function startEgress({ network, extras, resources, log, parts, provide }: ExtraContext): Hooks {
  const { system, dataPlane } = network;
  const resolvers = provide('resolvers', resources.resolvers);
  const runtime = serviceRuntime(system.environment);
  const egress = new EgressKeeper({
    engine: extras.engine,
    snapshot: () => dataPlane.snapshot,
    formerNetworks: () =>
      resources.formerNetworks
        .besides(dataPlane.snapshot?.networks?.list ?? [], extras.engine.state)
        .map((former) => former.network),
    readEnvironment: () => hostEnvironment({ network, extras }),
    tables: resources.urgentTables,
    system,
    bootFilters: runtime && new BootFilters(system.root, runtime),
    path: dataFiles(resources.start.dataDir).egress,
    log,
  });
  provide('egress', parts.add(egress));
  resolvers.follow({
    engine: extras.engine,
    networks: () => dataPlane.snapshot?.networks?.list ?? [],
    catalog: () => extras.services?.catalog,
    onChange: () => dataPlane.setEngine(firewallEngine(extras.engine)),
  });
  return {
    onNetwork: () => egress.wake(),
    onLeases: () => egress.wake(),
    onEngine: () => {
      resolvers.wake();
      egress.wake();
    },
    onEngineEvent: (event) => egress.noteEvent(event),
  };
}

export async function hostEnvironment(agent: LocalParts): Promise<HostEnvironment> {
  const { kernel, dataPlane } = agent.network;
  const { resolvers } = agent.extras;
  const interfaces = await kernel.interfaces();
  return {
    ...environmentOf(interfaces, dataPlane.snapshot?.memberIps ?? [], resolvers.permitted()),
    hostAddresses: interfaces.addresses.map(({ ip }) => ip).filter((ip) => ipFamily(ip) === 4),
  };
}
