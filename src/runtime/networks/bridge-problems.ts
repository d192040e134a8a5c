/**
 * Finds bridges that share this host's subnet, and CNI bridges whose configuration is outdated. Runtimes do not know of each
 * other: two with one subnet hand out the same addresses, and the kernel routes it to only one of their bridges. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { type BridgeRange, bridgeRanges, type Interfaces, isDown } from '../../lib/net/bridges.ts';
import { type Cidr, cidrFamily, cidrsOverlap } from '../../lib/net/cidr.ts';
import type { EngineNetwork } from '../engine/engine.ts';
import { CNI_BRIDGE, RUNTIME_BRIDGES } from '../names.ts';
import type { ContainerNetwork } from './problems.ts';
import { isCniBridge } from './subnet-bridges.ts';

export interface HostBridges {
  readonly interfaces: Interfaces;
  /** The networks of Docker or Podman; none if neither runs. */
  readonly engineNetworks: readonly Pick<EngineNetwork, 'device'>[];
  /** The bridge to which new pods are attached, if that is known. */
  readonly keptBridge?: string | null;
}

/** Who writes this host's CNI configuration: the agent (`kept`), or the user, from `docker-opts` (`printed`). */
export type CniUse = 'kept' | 'printed' | 'none';

export function bridgeProblems(
  host: HostBridges,
  network: ContainerNetwork,
  cni: CniUse,
): readonly Problem[] {
  return [...sharedSubnet(host, network.leases), ...formerSubnets(host, network, cni)];
}

/** Whether a bridge of a runtime other than Docker or Podman uses this host's subnet. */
export function isHeldByOtherRuntime(host: HostBridges, leases: readonly Cidr[]): boolean {
  return activeRanges(host.interfaces, leases).some(({ bridge }) => isCniBridge(bridge, host.engineNetworks));
}

/** The ranges of the bridges to which the kernel routes this host's subnet. */
function activeRanges(interfaces: Interfaces, leases: readonly Cidr[]): readonly BridgeRange[] {
  return bridgeRanges(interfaces, leases).filter(({ bridge }) => !isDown(interfaces, bridge));
}

/** Reports bridges whose ranges in this host's subnet overlap. Bridges that have separate parts of the subnet are no conflict. */
function sharedSubnet({ interfaces }: HostBridges, leases: readonly Cidr[]): readonly Problem[] {
  const all = activeRanges(interfaces, leases);
  const conflicting = all.filter((one) =>
    all.some(({ bridge, range }) => bridge !== one.bridge && cidrsOverlap(range, one.range)),
  );
  const bridges = [...new Set(conflicting.map(({ bridge }) => bridge))].sort();
  return bridges.length === 0 ? [] : [problem('subnet-on-several-bridges', { bridges, subnets: leases })];
}

/**
 * Reports CNI bridges that still have a former subnet of this host. A reboot releases a former subnet, and the first pod
 * then recreates the bridge from the outdated configuration. Such a bridge is known only by its name, which another
 * cluster, such as k3s, may use too.
 */
function formerSubnets(
  host: HostBridges,
  { networks, leases, draining = [] }: ContainerNetwork,
  cni: CniUse,
): readonly Problem[] {
  const isIn = (subnets: readonly Cidr[], range: Cidr): boolean =>
    subnets.some((subnet) => cidrsOverlap(subnet, range));
  const isFormer = ({ bridge, range }: BridgeRange): boolean => {
    if (isIn(leases, range) || !isCniBridge(bridge, host.engineNetworks)) return false;
    if (isDown(host.interfaces, bridge) && !RUNTIME_BRIDGES.includes(bridge)) return false;
    return isIn(draining, range) || (bridge === CNI_BRIDGE && (cni !== 'none' || isIn(networks, range)));
  };
  // Only a former IPv4 range can block pods: the CNI plugin adds a second IPv6 prefix to a bridge, but no second IPv4
  // address.
  const ipv4Leases = leases.filter((lease) => cidrFamily(lease) === 4);
  const lacksGateway = ipv4Leases.length > 0 && activeRanges(host.interfaces, ipv4Leases).length === 0;
  const blocksPods = ({ bridge, range }: BridgeRange): boolean =>
    lacksGateway && cidrFamily(range) === 4 && (bridge === host.keptBridge || isIn(networks, range));

  const byBridge = groupBy(bridgeRanges(host.interfaces).filter(isFormer), ({ bridge }) => bridge);
  return [...byBridge].map(([bridge, former]) => {
    const ranges = former.map(({ range }) => range);
    const isDraining = ranges.every((range) => isIn(draining, range));
    return problem('bridge-on-former-subnet', {
      bridge,
      ranges,
      subnets: leases,
      isDraining,
      isKept: cni === 'kept',
      blocksPods: cni === 'kept' && !isDraining && former.some(blocksPods),
    });
  });
}
