/** Keeps the drop-in that loads the departure filter at boot up to date while the agent runs. */

import type { Problem } from '../../../api/status.ts';
import type { HostInterfaces } from '../inspection/routing-zones.ts';
import { containerSubnets, type FirewallConfig, formerSubnets } from '../rules/config.ts';
import { withSubnetBridges } from '../rules/departure-filter.ts';
import { findLocalBridges } from '../rules/main/local-bridges.ts';
import { type DeparturesBootFilter, problemsOfWrite } from './boot-filter.ts';

/** Writes the drop-in, and resolves to the problem if that fails. */
export async function keepDeparturesBootFilter(
  bootFilter: DeparturesBootFilter,
  config: FirewallConfig,
  interfaces: HostInterfaces,
): Promise<readonly Problem[]> {
  const { engine, families } = config;
  // Until the runtime has started, the host lacks bridges that the drop-in may name.
  if ((engine === null || engine.isStopped === true) && bootFilter.exists()) return [];

  const [network, ...others] = families.flatMap((family) => [
    family.network,
    ...formerSubnets(config, family),
  ]);
  if (network === undefined) return [];
  const local = findLocalBridges(config, interfaces.links);
  const bridges = withSubnetBridges(local, interfaces, families.flatMap(containerSubnets));
  return await problemsOfWrite(bootFilter, bootFilter.write({ ranges: [network, ...others], bridges }));
}
