/** The bridges of Compose projects, and which of them `--egress-projects` confines. Pure. */

import { isRemoved, type NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import { limitsEgress, projectEntry } from '../../../config/restrictions.ts';
import {
  array,
  canonical,
  cidr,
  openObject,
  type Parsed,
  text,
  unlessMalformed,
} from '../../../lib/text/strict-json.ts';
import { COMPOSE_PROJECT } from '../../../runtime/containers/containers.ts';
import { BRIDGE_NAME, type EngineNetwork } from '../../../runtime/engine/engine.ts';

export const projectBridge = openObject({
  device: text(/^br-[0-9a-f]{12}$/),
  project: canonical('project', projectEntry),
  subnets: array(cidr),
});
export type ProjectBridge = Parsed<typeof projectBridge>;

export interface ConfinedBridge extends ProjectBridge {
  /** The named network whose `--egress-projects` lists the bridge's project. */
  readonly network: NamedNetwork;
}

type Described = Pick<EngineNetwork, 'device' | 'subnets' | 'labels' | 'options'>;

/** The Compose project that has created a network. */
export function ownerOf({ labels }: Described): string | null {
  return projectEntry(labels[COMPOSE_PROJECT] ?? '') ?? null;
}

/**
 * Describes a Docker network as a project's bridge; null unless a Compose project owns the network and Docker
 * generated the bridge's name. A name that the user chose may be that of an existing bridge, which Docker adopts.
 * Confining a bridge that leads to the LAN would lock everybody out of the host.
 */
export function asProjectBridge(network: Described): ProjectBridge | null {
  const { device, subnets, options } = network;
  const project = ownerOf(network);
  if (project === null || options[BRIDGE_NAME]) return null;
  return unlessMalformed(() => projectBridge({ device, project, subnets })) ?? null;
}

/** The named network whose egress limit or audit also applies to `project`, through `--egress-projects`. */
export function listingNetwork(
  networks: readonly NamedNetwork[],
  project: string | null,
): NamedNetwork | undefined {
  if (project === null) return undefined;
  return networks.find((network) => isRecorded(network) && network.egressProjects?.includes(project));
}

export function confinedBridges(
  bridges: readonly ProjectBridge[],
  networks: readonly NamedNetwork[],
): readonly ConfinedBridge[] {
  return bridges.flatMap((bridge) => {
    const network = listingNetwork(networks, bridge.project);
    return network === undefined ? [] : { ...bridge, network };
  });
}

/**
 * Whether the egress table covers a network: it has an `--egress` limit and a project list, even an empty one.
 * Starting an audit adds an empty list.
 */
export function isRecorded(network: NamedNetwork): boolean {
  return limitsEgress(network) && network.egressProjects !== undefined && !isRemoved(network);
}
