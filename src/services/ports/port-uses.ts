/** Finds the existing uses of this host's ports, whose traffic a forwarded port would take over. Pure. */
import type { NetworkConfig } from '../../config/network-config.ts';
import { type PortRange, rangesOverlap, rangeText, singlePort } from '../../config/ports.ts';
import { transitVxlan } from '../../dataplane/transit/addressing.ts';
import { tunnelOf } from '../../dataplane/tunnels/tunnel-of.ts';
import { shortList } from '../../lib/errors.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import type { NatPort } from './nat-ports.ts';

export interface PortUse extends PortRange {
  readonly by: 'the cluster' | 'a container' | 'a NAT rule' | 'a program';
}

export function clusterPorts(config: NetworkConfig, agentPort: number): readonly PortRange[] {
  const udp = new Set([agentPort, transitVxlan(config).port, tunnelOf(config)?.port ?? agentPort]);
  return [singlePort('tcp', agentPort), ...[...udp].map((port) => singlePort('udp', port))];
}

/** The ports that running containers publish to other machines. */
export function containerPorts(local: readonly LocalContainer[] | null): readonly PortRange[] {
  return (local ?? []).flatMap(({ bindings = [] }) => bindings.filter(({ scope }) => scope !== 'loopback'));
}

export interface PortUsers {
  readonly cluster: readonly PortRange[];
  readonly containers: readonly PortRange[];
  readonly nat: readonly NatPort[];
  readonly sockets: readonly PortRange[];
}

/**
 * All uses of ports on this host. A socket or NAT rule on a port of the cluster or of a container is not listed again.
 * A NAT rule of Docker counts as a container, because it may belong to a container that is not known yet.
 */
export function portUses({ cluster, containers, nat, sockets }: PortUsers): readonly PortUse[] {
  const uses = [
    ...cluster.map((range) => useOf(range, 'the cluster')),
    ...containers.map((range) => useOf(range, 'a container')),
  ];
  const others = [
    ...nat.map((port) => useOf(port, port.isPublished ? 'a container' : 'a NAT rule')),
    ...sockets.map((socket) => useOf(socket, 'a program')),
  ];
  for (const use of others) if (!uses.some((known) => covers(known, use))) uses.push(use);
  return uses;
}

function useOf({ protocol, first, last }: PortRange, by: PortUse['by']): PortUse {
  return { protocol, first, last, by };
}

function covers(outer: PortRange, inner: PortRange): boolean {
  return outer.protocol === inner.protocol && outer.first <= inner.first && inner.last <= outer.last;
}

/**
 * The uses that clash with a forwarded range. On a target host, a container that publishes the port is no clash,
 * because the port is forwarded to that container.
 */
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

/** The uses as a list for messages; null if there are none. */
export function usesText(uses: readonly PortUse[]): string | null {
  return uses.length === 0 ? null : shortList(uses.map(useText));
}
