/** Forwarded ports among three hosts, as host 1 sees them. Host N is named `host-N`, and has the slot N. */
import { expect } from 'vitest';
import type { Proposal } from '../../../../src/cluster/state/command.ts';
import type { Publication } from '../../../../src/cluster/state/ports/forwarded-ports.ts';
import type { ClusterState } from '../../../../src/cluster/state/state.ts';
import { type PortRange, parseMappings } from '../../../../src/config/ports.ts';
import { transitAddress } from '../../../../src/dataplane/transit/addressing.ts';
import type { Ip } from '../../../../src/lib/net/ip.ts';
import { type EngineContainer, parseContainer } from '../../../../src/runtime/containers/containers.ts';
import type { Catalog, CatalogHost } from '../../../../src/services/catalog/catalog.ts';
import { type PortPlan, planPorts } from '../../../../src/services/ports/plan.ts';
import type { PortUse } from '../../../../src/services/ports/port-uses.ts';
import type { TargetFaults } from '../../../../src/services/ports/targets.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { catalogOf, shopCluster } from '../../../support/samples/shop.ts';

/** The arguments of `port add`, with the hosts as numbers. */
export type PortArguments = readonly [ports: string, on: 'all' | readonly number[], to: readonly number[]];
/** What differs from the log for each host, from host 1 on. */
export type HostChanges = readonly Partial<CatalogHost>[];

export function published(state: Publication['state'], port = '80/tcp'): Pick<CatalogHost, 'publications'> {
  return { publications: [{ port, state }] };
}

export const READY = published('ready');

export function adding(...[ports, on, to]: PortArguments): Proposal {
  return {
    kind: 'port-add',
    ports: parseMappings(ports.split(' ')),
    on: on === 'all' ? on : on.map(node),
    to: to.map(node),
  };
}

export function clusterWith(...args: PortArguments): ReturnType<typeof shopCluster> {
  const cluster = shopCluster(3, 10);
  expect(cluster.apply(adding(...args))).toEqual({ kind: 'ports-set' });
  return cluster;
}

export function catalogWith(
  state: ClusterState,
  changes: HostChanges,
  containers: readonly EngineContainer[] = [],
): Catalog {
  const catalog = catalogOf(state, containers);
  return { ...catalog, hosts: catalog.hosts.map((host, index) => ({ ...host, ...changes[index] })) };
}

/** A running container that publishes a TCP port at an address. */
export function publisher(port: number, IP = '0.0.0.0'): EngineContainer {
  const Ports = [{ IP, Type: 'tcp', PrivatePort: 1, PublicPort: port }];
  return { ...parseContainer({ Id: `publisher-${port}`, State: 'running', Ports }), details: null };
}

/** The transit address at which host 1 reaches a host. */
export function far(host: number): Ip {
  return transitAddress(host, 1);
}

/** A port or range as for `port add`. */
export function range(text: string): PortRange {
  const [{ protocol, first, last } = expect.unreachable()] = parseMappings([text]);
  return { protocol, first, last };
}

export function use(text: string, by: PortUse['by']): PortUse {
  return { ...range(text), by };
}

export interface Circumstances {
  readonly uses?: readonly PortUse[];
  /** The hosts to which host 1 has a tunnel, and those of them that do not respond through it. */
  readonly tunnels?: readonly number[];
  readonly unresponsive?: readonly number[];
  readonly faults?: TargetFaults;
}

export function plansOf(
  port: PortArguments,
  changes: HostChanges,
  { uses = [], tunnels = [2, 3], unresponsive = [], faults = new Map() }: Circumstances = {},
): readonly PortPlan[] {
  return planPorts({
    nodeId: node(1),
    catalog: catalogWith(clusterWith(...port).log.state, changes),
    uses,
    addresses: new Map(tunnels.map((host) => [node(host), far(host)])),
    unresponsive: new Set(unresponsive.map(far)),
    faults,
  });
}

export function planOf(...args: Parameters<typeof plansOf>): PortPlan {
  return plansOf(...args)[0] ?? expect.unreachable('host 1 is not an entry');
}
