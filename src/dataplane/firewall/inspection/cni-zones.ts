/** Finds the bridges of a host's pods, and classifies its interfaces for the rules of cni-accepts.ts. Pure. */

import { type BridgeRange, bridgeRanges } from '../../../lib/net/bridges.ts';
import { isMatchable } from '../../../linux/firewall/interface-names.ts';
import { CNI_BRIDGE, DOCKER_BRIDGES } from '../../../runtime/names.ts';
import { containerSubnets, type FirewallConfig, type FirewallFamily, uplinks } from '../rules/config.ts';
import type { KernelRules } from '../rules/foreign/kernel-rules.ts';
import type { CniZones } from '../rules/iptables/cni-accepts.ts';
import { bridgesBehindPolicy } from './docker-rules.ts';
import { type HostInterfaces, isDockerBridge, lansOf } from './routing-zones.ts';

/** The bridges that have a subnet of this host, and neither belong to Docker nor lead to a LAN. */
export function podBridges(
  config: FirewallConfig,
  family: FirewallFamily,
  interfaces: HostInterfaces,
  present: KernelRules,
): readonly BridgeRange[] {
  const candidates = bridgeRanges(interfaces, containerSubnets(family)).filter(
    ({ bridge }) => isMatchable(bridge) && !isDockerBridge(bridge),
  );
  if (candidates.length === 0) return [];
  const lans = lansOf(interfaces.links, { interfaces: uplinks(config, family), rules: [] });
  const docker = dockerBridges(config, present);
  return candidates.filter(({ bridge }) => !lans.has(bridge) && !docker.has(bridge));
}

/**
 * The bridge that the first pod will create, if any. Its accept rules are planned in advance, so that they are
 * already placed after foreign drop rules when that pod starts.
 */
export function awaitedPodBridges(
  { masqueradesPods }: FirewallConfig,
  { subnet }: FirewallFamily,
  interfaces: HostInterfaces,
): readonly BridgeRange[] {
  const isAwaited = masqueradesPods && bridgeRanges(interfaces, [subnet]).length === 0;
  return isAwaited ? [{ bridge: CNI_BRIDGE, range: subnet }] : [];
}

/**
 * This host's interfaces, classified for the pods' accept rules. Null unless the policy of FORWARD is DROP, and the
 * host is set up for pods.
 */
export function cniZones(
  config: FirewallConfig,
  family: FirewallFamily,
  interfaces: HostInterfaces,
  present: KernelRules,
): CniZones | null {
  if (!config.forwardRules || present.tables.filter.get('FORWARD')?.policy !== 'DROP') return null;
  const lans = lansOf(interfaces.links, { interfaces: uplinks(config, family), rules: [] });
  const pods = podBridges(config, family, interfaces, present);
  // A node serves node ports before its first pod creates the bridge.
  if (pods.length === 0 && !config.masqueradesPods) return null;
  const isClosed = ({ name, kind }: HostInterfaces['links'][number]): boolean =>
    kind === 'bridge' && !lans.has(name) && !pods.some(({ bridge }) => bridge === name);
  const closed = interfaces.links.filter(isClosed).map(({ name }) => name);
  return {
    network: family.network,
    pods,
    // DOCKER_BRIDGES count even if they do not exist yet: Docker may create them while no agent runs.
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
