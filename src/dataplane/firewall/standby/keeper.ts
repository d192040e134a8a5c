/** Decides which drop-ins a running agent keeps, in case the host boots without it. */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { systemReason } from '../../../lib/errors.ts';
import type { HostInterfaces } from '../inspection/routing-zones.ts';
import { containerSubnets, type FirewallConfig, formerSubnets, vxlanIdOf } from '../rules/config.ts';
import { type Departures, withSubnetBridges } from '../rules/departure-filter.ts';
import { findLocalBridges } from '../rules/main/local-bridges.ts';
import { isNetworkBridge } from '../rules/networks/bridge-filter.ts';
import type { BootFilters } from './boot-filters.ts';
import type { FilterFacts, FilterName } from './filters.ts';

/** What a pass over the rules has found. A drop-in whose facts are null stays as it is. */
export interface PassFacts {
  readonly config: FirewallConfig;
  readonly interfaces: HostInterfaces;
  readonly restrictions: FilterFacts['restrictions'] | null;
  readonly subnet: FilterFacts['subnet'] | null;
  readonly filtersDepartures: boolean;
}

/** Updates the drop-ins, and resolves to the problems of those that the file system has refused. */
export async function keepBootFilters(
  filters: BootFilters,
  { config, interfaces, restrictions, subnet, filtersDepartures }: PassFacts,
): Promise<readonly Problem[]> {
  // The runtime creates its bridges when it starts. Until then, a drop-in may protect bridges that the host lacks.
  const areBridgesKnown = config.engine !== null && config.engine.isStopped !== true;
  const hasNetworks =
    config.families.some(({ named }) => named) || interfaces.links.some(({ name }) => isNetworkBridge(name));
  const problems: Problem[] = [];

  async function attempt(name: FilterName, write: () => Promise<void>): Promise<void> {
    try {
      await write();
    } catch (error) {
      if (!(error instanceof Error && 'syscall' in error)) throw error;
      const facts = { path: filters.path(name), reason: systemReason(error) };
      if (name !== 'bridge') problems.push(problem('rules-missing-at-boot', facts));
      else if (hasNetworks) problems.push(problem('named-networks-open-at-boot', facts));
    }
  }

  await attempt('bridge', async () => {
    if (restrictions) await filters.sync('restrictions', restrictions);
    if (hasNetworks) await filters.sync('bridge', { vxlan: vxlanIdOf(config) });
    else if (areBridgesKnown) await filters.sync('bridge', null);
  });
  if (subnet && areBridgesKnown) await attempt('subnet', () => filters.sync('subnet', subnet));

  const departures = filtersDepartures && departuresOf(config, interfaces);
  if (departures && (areBridgesKnown || !filters.exists('departure')))
    await attempt('departure', () => filters.sync('departure', departures));
  return problems;
}

function departuresOf(config: FirewallConfig, interfaces: HostInterfaces): Departures | null {
  const { families } = config;
  const [network, ...others] = families.flatMap((family) => [
    family.network,
    ...formerSubnets(config, family),
  ]);
  const local = findLocalBridges(config, interfaces.links);
  const bridges = withSubnetBridges(local, interfaces, families.flatMap(containerSubnets));
  return network === undefined ? null : { ranges: [network, ...others], bridges };
}
