/** What uses ports on this host, and would lose its clients to a forwarded port. Pure. */
import type { NetworkConfig } from '../../config/network-config.ts';
import { type PortRange, rangesOverlap, rangeText, singlePort } from '../../config/ports.ts';
import { transitVxlan } from '../../dataplane/transit/addressing.ts';
import { tunnelOf } from '../../dataplane/tunnels/tunnel-of.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';

export interface PortUse extends PortRange {
  readonly by: 'the cluster' | 'a container' | 'a program';
}

export function clusterPorts(config: NetworkConfig, agentPort: number): readonly PortRange[] {
  const udp = new Set([agentPort, transitVxlan(config).port, tunnelOf(config)?.port ?? agentPort]);
  return [singlePort('tcp', agentPort), ...[...udp].map((port) => singlePort('udp', port))];
}

/** The ports that running containers publish to other machines. */
export function containerPorts(local: readonly LocalContainer[] | null): readonly PortRange[] {
  return (local ?? []).flatMap(({ bindings = [] }) => bindings.filter(({ scope }) => scope !== 'loopback'));
}

/** The sockets of the agent and of docker-proxy do not count as programs. */
export function portUses(
  cluster: readonly PortRange[],
  containers: readonly PortRange[],
  sockets: readonly PortRange[],
): readonly PortUse[] {
  const explained = [...cluster, ...containers];
  const programs = sockets.filter((socket) => !explained.some((range) => rangesOverlap(range, socket)));
  return [
    ...cluster.map((range): PortUse => ({ ...range, by: 'the cluster' })),
    ...containers.map((range): PortUse => ({ ...range, by: 'a container' })),
    ...programs.map((range): PortUse => ({ ...range, by: 'a program' })),
  ];
}

/** On a target, a container that publishes the port is what the port leads to. */
export function clashesWith(
  range: PortRange,
  uses: readonly PortUse[],
  isTarget: boolean,
): readonly PortUse[] {
  return uses.filter((use) => rangesOverlap(use, range) && !(isTarget && use.by === 'a container'));
}

export function useText(use: PortUse): string {
  return `${rangeText(use)} by ${use.by}`;
}
