/** A cluster with the named network `shop`, and Docker's containers on it, for the tests of the catalog. */
import type { Proposal } from '../../../src/cluster/state/command.ts';
import type { LabelGroup } from '../../../src/cluster/state/containers/shared-labels.ts';
import { toClusterTime } from '../../../src/cluster/state/leases/lease.ts';
import { bridgeOf } from '../../../src/cluster/state/networks/named-network.ts';
import { type ClusterState, view } from '../../../src/cluster/state/state.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import {
  type EngineContainer,
  parseContainer,
  parseInspection,
} from '../../../src/runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../src/runtime/engine/engine.ts';
import { buildCatalog, type CatalogInputs } from '../../../src/services/catalog/build-catalog.ts';
import type { Catalog } from '../../../src/services/catalog/catalog.ts';
import { localContainers } from '../../../src/services/catalog/local/local-containers.ts';
import { catalogSettings } from '../../../src/services/catalog/settings.ts';
import { acquireCommand, cluster, node } from './cluster-state.ts';

export const SHOP = '0123456789';
export const ROUTED = { 'traefik.enable': 'true' };
export const DOCKER_NETWORKS = [
  { id: 'shop', name: 'shop', subnets: [], device: bridgeOf({ id: SHOP }) },
] as unknown as readonly EngineNetwork[];

/** Host N has the slice 10.6.N.0/24. */
export function shopCluster(hosts = 2, featureLevel = 8) {
  const log = cluster(hosts);
  const apply = (proposal: Proposal) => log.apply({ ...proposal, time: toClusterTime(0) });
  for (let host = 1; host <= hosts; host++) log.expect('acquired', acquireCommand(host));
  apply({ kind: 'raise-level', featureLevel });
  const spec = { id: SHOP, name: 'shop', range: toCidr('10.6.0.0/16'), internal: false };
  apply({ kind: 'network-create', ...spec, shareLabels: ['traefik', 'caddy'] });
  return { log, apply };
}

export function idOf(name: string): string {
  return Buffer.from(name).toString('hex').padEnd(64, '0').slice(0, 64);
}

export function group(name: string, address: string, labels: LabelGroup['labels'] = ROUTED): LabelGroup {
  const containers = [{ id: idOf(name), name, address: toIp(address), health: null }];
  return { network: SHOP, labels, ports: ['80/tcp'], containers };
}

interface Options {
  readonly labels?: Readonly<Record<string, string>>;
  readonly network?: string;
  /** The name of the container whose network namespace it shares. */
  readonly owner?: string;
  readonly ports?: readonly string[];
  readonly published?: readonly number[];
  readonly keepsLabels?: boolean;
  readonly pid?: number;
}

export function container(name: string, address: string, options: Options = {}): EngineContainer {
  const { labels: Labels = ROUTED, network = 'shop', owner, ports = [], keepsLabels = true } = options;
  const NetworkSettings = { Networks: owner ? {} : { [network]: { IPAddress: address } } };
  const HostConfig = { NetworkMode: owner ? `container:${idOf(owner)}` : network };
  const Ports = options.published?.map((port) => ({ PrivatePort: port, PublicPort: port }));
  const listed = parseContainer({ Id: idOf(name), Names: [`/${name}`], Labels, HostConfig, Ports });
  const ExposedPorts = Object.fromEntries(ports.map((port) => [port, {}]));
  const inspected = { Config: { Labels, ExposedPorts }, NetworkSettings, State: { Pid: options.pid ?? 0 } };
  return parseInspection(listed, inspected, keepsLabels);
}

/** The catalog of host 1, whose containers are given the oldest first. */
export function catalogOf(
  state: ClusterState,
  containers: readonly EngineContainer[] | null,
  more: Partial<CatalogInputs> & { readonly wantsDns?: boolean; readonly previous?: Catalog } = {},
): Catalog {
  const { wantsDns = true, previous } = more;
  const snapshot = view(state, node(1));
  const settings = catalogSettings({ snapshot, routed: new Set([SHOP]), wantsDns, hasDnsOnBridges: false });
  const { subnets, networks } = settings;
  const local =
    containers && localContainers(containers.toReversed(), DOCKER_NETWORKS, subnets, networks.named);
  const inputs = {
    nodeId: node(1),
    isCaughtUp: true,
    settings,
    state,
    lists: new Map(),
    liveness: new Map(),
  };
  return buildCatalog({ ...inputs, local, ...more }, previous);
}
