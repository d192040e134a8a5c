/** Keeps the drop-in that loads the departure filter at boot up to date while the agent runs. */

import type { HostInterfaces } from '../inspection/routing-zones.ts';
import { containerSubnets, type FirewallConfig, formerSubnets } from '../rules/config.ts';
import { withSubnetBridges } from '../rules/departure-filter.ts';
import { findLocalBridges } from '../rules/main/local-bridges.ts';
import type { DeparturesBootFilter } from './boot-filter.ts';

/** Writes the drop-in. A failed write is ignored, because the next pass and `down` write again. */
export async function keepDeparturesBootFilter(
  bootFilter: DeparturesBootFilter,
  config: FirewallConfig,
  interfaces: HostInterfaces,
): Promise<void> {
  const { engine, families } = config;
  // Until the runtime has started, the host lacks bridges that the drop-in may name.
  if ((engine === null || engine.isStopped === true) && bootFilter.exists()) return;

  const [network, ...others] = families.flatMap((family) => [
    family.network,
    ...formerSubnets(config, family),
  ]);
  if (network === undefined) return;
  const local = findLocalBridges(config, interfaces.links);
  const bridges = withSubnetBridges(local, interfaces, families.flatMap(containerSubnets));
  try {
    await bootFilter.write({ ranges: [network, ...others], bridges });
  } catch (error) {
    if (!(error instanceof Error && 'syscall' in error)) throw error;
  }
}
