/** Decides whether a host needs the rules of cni-accepts.ts, and sorts its interfaces for them. Pure. */

import { bridgeRanges } from '../../../lib/net/bridges.ts';
import { isMatchable } from '../../../linux/firewall/interface-names.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import type { CniZones } from '../rules/cni-accepts.ts';
import { containerSubnets, type FirewallConfig, type FirewallFamily, uplinks } from '../rules/config.ts';
import type { KernelRules } from '../rules/kernel-rules.ts';
import { bridgesBehindPolicy } from './docker-rules.ts';
import { type HostInterfaces, isDockerBridge, lansOf } from './routing-zones.ts';

/** Null unless the policy of FORWARD is DROP, and a bridge that is not Docker's has a subnet of this host. */
export function cniZones(
  config: FirewallConfig,
  family: FirewallFamily,
  interfaces: HostInterfaces,
  present: KernelRules,
): CniZones | null {
  if (!config.forwardRules || present.tables.filter.get('FORWARD')?.policy !== 'DROP') return null;
  const lans = lansOf(interfaces.links, { interfaces: uplinks(config, family), rules: [] });
  const docker = dockerBridges(config, present);
  const pods = bridgeRanges(interfaces, containerSubnets(family)).filter(
    ({ bridge }) =>
      isMatchable(bridge) && !lans.has(bridge) && !docker.has(bridge) && !isDockerBridge(bridge),
  );
  if (pods.length === 0) return null;
  const isClosed = ({ name, kind }: HostInterfaces['links'][number]): boolean =>
    kind === 'bridge' && !lans.has(name) && !pods.some(({ bridge }) => bridge === name);
  const closed = interfaces.links.filter(isClosed).map(({ name }) => name);
  return {
    pods,
    // Docker may create these two while no agent runs.
    closed: [...new Set([...DOCKER_BRIDGES, ...closed])].filter(isMatchable).sort(),
    open: interfaces.links.filter((link) => !isClosed(link)).map(({ name }) => name),
  };
}

/** The bridges that Docker reports or has rules for, whatever their names. */
function dockerBridges({ engine }: FirewallConfig, present: KernelRules): ReadonlySet<string> {
  return new Set([
    ...(engine?.networks.flatMap(({ device }) => device ?? []) ?? []),
    ...(bridgesBehindPolicy(null, null, present) ?? []),
    ...(present.docker?.bridges ?? []),
  ]);
}
