/** Hosts and containers for the tests of DNS. */

import type { NamedContainer } from '../../../src/cluster/state/containers/names.ts';
import type { NodeId } from '../../../src/cluster/state/members/node-id.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { EngineContainer } from '../../../src/runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../src/runtime/engine/engine.ts';
import type { CatalogHost } from '../../../src/services/catalog/catalog.ts';
import type { LocalContainer } from '../../../src/services/catalog/local/local-container.ts';
import { localContainers } from '../../../src/services/catalog/local/local-containers.ts';
import { hostNames } from '../../../src/services/catalog/name-grammar.ts';

export function host(
  name: string,
  containers: readonly NamedContainer[],
  more: Partial<CatalogHost> = {},
): CatalogHost {
  const defaults = {
    addresses: [],
    isOwn: false,
    isDrained: false,
    memberName: name,
    liveness: 'up',
    ownedNames: [],
    groups: [],
    identities: [],
    publications: [],
  } as const;
  return { nodeId: name as NodeId, names: hostNames(name), containers, ...defaults, ...more };
}

export function named(names: string, address: string, more: Partial<NamedContainer> = {}): NamedContainer {
  return { names: names.split(' '), addresses: address.split(' ').map(toIp), project: null, ...more };
}

export interface Sample {
  readonly name: string;
  readonly id?: string;
  /** `tsflannel` by default. */
  readonly network?: string;
  readonly address?: string;
  readonly project?: string;
  readonly service?: string;
  readonly aliases?: readonly string[];
  readonly links?: readonly string[];
  readonly labels?: Readonly<Record<string, string>>;
  readonly state?: EngineContainer['state'];
  readonly networkOwner?: string;
  readonly details?: Partial<NonNullable<EngineContainer['details']>>;
}

const NETWORKS = ['tsflannel', 'bridge', 'private'].map((name) => ({ id: `id-${name}`, name, subnets: [] }));

/** The containers of a host with the subnet 10.5.1.0/24. */
export function locals(...samples: readonly Sample[]): readonly LocalContainer[] {
  const containers = samples.map((sample, place): EngineContainer => {
    const { name, network = 'tsflannel', project, service, state = 'running', networkOwner = null } = sample;
    const { id = `${place}`.padEnd(64, 'c'), aliases = service ? [service] : [], links = [] } = sample;
    const { address = `${network === 'private' ? '172.18.0' : '10.5.1'}.${place + 2}` } = sample;
    const addresses = state === 'stopped' ? [] : [toIp(address)];
    return {
      id,
      name,
      state,
      labelPrefixes: [],
      networkOwner,
      labels: {
        ...(project && { 'com.docker.compose.project': project }),
        ...(service && { 'com.docker.compose.service': service }),
        ...sample.labels,
      },
      endpoints: networkOwner === null ? [{ network: `id-${network}`, addresses, aliases, links }] : [],
      details: {
        hostname: id.slice(0, 12),
        isHealthy: true,
        pid: 0,
        exposedPorts: [],
        volumes: [],
        dnsOptions: [],
        stopSignal: 15,
        ...sample.details,
      },
    };
  });
  return localContainers(containers, NETWORKS as unknown as EngineNetwork[], [toCidr('10.5.1.0/24')]);
}
