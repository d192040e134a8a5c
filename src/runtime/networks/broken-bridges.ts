/**
 * Finds the bridges of the cluster that are down or have lost their gateway address, as when a network manager has taken them
 * over. The runtime does not notice that, and keeps starting containers on them. Pure.
 */

import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { BridgeFault } from '../../api/why.ts';
import { bridgeRanges, type Interfaces, isDown } from '../../lib/net/bridges.ts';
import { type Cidr, cidrBase, cidrContains, cidrLength, cidrsOverlap } from '../../lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../lib/net/ip.ts';
import type { EngineNetwork } from '../engine/engine.ts';
import { CNI_BRIDGE } from '../names.ts';
import { omitsGateway } from './bridge-options.ts';
import { LABELS } from './network-driver.ts';
import { type ContainerNetwork, isOnLease } from './problems.ts';

/** A bridge as its runtime has set it up. */
interface ExpectedBridge {
  readonly name: string;
  readonly subnets: readonly Cidr[];
  /** The gateway addresses. A subnet that contains none of them has its first address as the gateway. */
  readonly gateways: readonly Ip[];
  readonly hasContainers: boolean;
}

export interface BrokenBridge extends Pick<ExpectedBridge, 'subnets' | 'hasContainers'> {
  readonly fault: BridgeFault;
}

/**
 * Finds the cluster's bridges that are down or lack a gateway address. `usesCni` is true if a CNI configuration of
 * tsflannel's is on this host.
 */
export function findBrokenBridges(
  interfaces: Interfaces,
  engineNetworks: readonly EngineNetwork[],
  ranges: ContainerNetwork,
  usesCni: boolean,
): readonly BrokenBridge[] {
  const expected = clusterNetworks(engineNetworks, ranges).flatMap(
    (network) => bridgeOfEngine(network) ?? [],
  );
  const ofPods = usesCni ? bareCniBridge(interfaces, ranges.leases) : null;
  if (ofPods !== null) expected.push(ofPods);
  return expected.flatMap((bridge) => examine(interfaces, bridge) ?? []);
}

/** The runtime's networks that are in this host's subnet, or stand for a named network. */
export function clusterNetworks(
  networks: readonly EngineNetwork[],
  { leases, draining = [] }: ContainerNetwork,
): readonly EngineNetwork[] {
  return networks.filter(
    (network) => isOnLease(network, [...leases, ...draining]) || LABELS.network in network.labels,
  );
}

export function brokenBridgeProblem({ fault, hasContainers }: BrokenBridge): Problem {
  return problem(hasContainers ? 'bridge-broken' : 'unused-bridge-broken', fault);
}

/** The fault that affects a container with this address. A bridge may have lost only the address of the other family. */
export function bridgeFaultAt(bridges: readonly BrokenBridge[], ip: Ip): BridgeFault | undefined {
  return bridges.find(({ subnets }) => subnets.some((subnet) => cidrContains(subnet, ip)))?.fault;
}

function bridgeOfEngine(network: EngineNetwork): ExpectedBridge | null {
  const { device, subnets, gateways = [], containers } = network;
  if (device === null || omitsGateway(network)) return null;
  return { name: device, subnets, gateways, hasContainers: containers.length > 0 };
}

/**
 * The CNI bridge, if it has pods but no address, and no other bridge has the subnet. No runtime reports its intended
 * addresses, so those of the lease are assumed. The plugin repairs the bridge for the next pod.
 */
function bareCniBridge(interfaces: Interfaces, leases: readonly Cidr[]): ExpectedBridge | null {
  const { links } = interfaces;
  const index = links.find(({ name }) => name === CNI_BRIDGE)?.index;
  if (index === undefined || !links.some(({ master }) => master === index)) return null;
  if (bridgeRanges(interfaces).some(({ bridge }) => bridge === CNI_BRIDGE)) return null;
  if (bridgeRanges(interfaces, leases).length > 0) return null;
  return { name: CNI_BRIDGE, subnets: leases, gateways: [], hasContainers: true };
}

/** The fault of a bridge; null if it works, or does not exist yet: Podman creates it for the first container. */
function examine(interfaces: Interfaces, expected: ExpectedBridge): BrokenBridge | null {
  const { name, subnets, gateways, hasContainers } = expected;
  if (!interfaces.links.some((link) => link.name === name && link.kind === 'bridge')) return null;
  const present = bridgeRanges(interfaces).filter(({ bridge }) => bridge === name);
  const lost = subnets.filter((subnet) => !present.some(({ range }) => cidrsOverlap(range, subnet)));
  const isBridgeDown = isDown(interfaces, name);
  if (lost.length === 0 && !isBridgeDown) return null;

  const missing = lost.map((subnet) => ({
    ip: gateways.find((ip) => cidrContains(subnet, ip)) ?? ipAdd(cidrBase(subnet), 1),
    prefixLength: cidrLength(subnet),
  }));
  return {
    fault: { bridge: name, missing, isDown: isBridgeDown },
    subnets: isBridgeDown ? subnets : lost,
    hasContainers,
  };
}
