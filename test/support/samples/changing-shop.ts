/** The catalogs of host 1 while containers come and go on three hosts. Unchanged inputs keep their identity, as in an agent. */
import * as fc from 'fast-check';
import type { HostList } from '../../../src/cluster/state/containers/host-list.ts';
import type { NodeId } from '../../../src/cluster/state/members/node-id.ts';
import { view } from '../../../src/cluster/state/state.ts';
import { parseMappings } from '../../../src/config/ports.ts';
import { reuse } from '../../../src/lib/collections/immutable.ts';
import type { EngineContainer } from '../../../src/runtime/containers/containers.ts';
import type { Catalog, CatalogSettings } from '../../../src/services/catalog/catalog.ts';
import type { Liveness } from '../../../src/services/catalog/liveness/liveness.ts';
import type { LocalContainer } from '../../../src/services/catalog/local/local-container.ts';
import { localContainers } from '../../../src/services/catalog/local/local-containers.ts';
import { servicesOf } from '../../../src/services/catalog/services.ts';
import { catalogSettings } from '../../../src/services/catalog/settings.ts';
import { node } from './cluster-state.ts';
import { ALLOW_FROM, composeLabels } from './restricted.ts';
import { catalogOf, container, DOCKER_NETWORKS, SHOP, shopCluster } from './shop.ts';

interface Place {
  readonly host: number;
  /** The last byte of the address. */
  readonly slot: number;
}

interface Start extends Place {
  readonly kind: 'start';
  readonly project: string;
  readonly role: string;
  readonly service?: string | undefined;
  readonly allowFrom?: string | undefined;
}

export type Change =
  | Start
  | (Place & { readonly kind: 'stop' })
  | { readonly kind: 'liveness'; readonly host: number; readonly liveness: Liveness }
  | {
      readonly kind: 'policy';
      readonly policy: 'open' | 'audit' | 'enforce';
      readonly allowFrom: readonly string[];
    };

const place = { host: fc.constantFrom(1, 2, 3), slot: fc.constantFrom(2, 3, 4) };
const start = fc.record({
  kind: fc.constant('start'),
  ...place,
  project: fc.constantFrom('shop', 'blog'),
  role: fc.constantFrom('db', 'api', 'front', 'a-role-with-a-rather-long-name'),
  service: fc.constantFrom(undefined, 'front', 'back'),
  allowFrom: fc.constantFrom(undefined, 'none', 'api:5432', 'blog/api, shop/db:53/udp', '*/*:443'),
});

export const anyChange: fc.Arbitrary<Change> = fc.oneof(
  { weight: 6, arbitrary: start },
  { weight: 3, arbitrary: fc.record({ kind: fc.constant('stop'), ...place }) },
  fc.record({
    kind: fc.constant('liveness'),
    host: fc.constantFrom(2, 3),
    liveness: fc.constantFrom('up', 'agent-gone', 'lost'),
  }),
  fc.record({
    kind: fc.constant('policy'),
    policy: fc.constantFrom('open', 'audit', 'enforce', 'enforce'),
    allowFrom: fc.subarray(['shop/front', 'blog/*:80']),
  }),
);

export class ChangingShop {
  readonly #cluster = shopCluster(3, 10);
  readonly #containers = new Map<number, Map<number, EngineContainer>>();
  readonly #lists = new Map<NodeId, HostList>();
  readonly #liveness = new Map<NodeId, Liveness>();
  #local: readonly LocalContainer[] = [];
  #catalog: Catalog | undefined;

  constructor() {
    this.#cluster.apply({
      kind: 'port-add',
      ports: parseMappings(['80']),
      on: 'all',
      to: [1, 2, 3].map(node),
    });
    this.apply({ kind: 'policy', policy: 'enforce', allowFrom: [] });
  }

  get snapshot(): ReturnType<typeof view> {
    return view(this.#cluster.log.state, node(1));
  }

  apply(change: Change): Catalog {
    const { log, apply } = this.#cluster;
    if (change.kind === 'policy') apply({ ...change, kind: 'network-update', id: SHOP });
    else if (change.kind === 'liveness') this.#liveness.set(node(change.host), change.liveness);
    else this.#replace(change, change.kind === 'start' ? this.#create(change) : null);
    const previous = this.#catalog;
    const settings = reuse(previous?.settings, this.#settingsOf(1));
    const inputs = { settings, local: this.#local, lists: this.#lists, liveness: this.#liveness };
    this.#catalog = catalogOf(log.state, null, { ...inputs, ...(previous && { previous }) });
    return this.#catalog;
  }

  /** The last catalog without anything that has been cached for it. */
  fresh(): Catalog {
    const catalog = structuredClone(this.#catalog);
    if (catalog === undefined) throw new Error('there is no catalog yet');
    return { ...catalog, services: servicesOf(this.#cluster.log.state.serviceAddresses, catalog.hosts) };
  }

  #create({ host, slot, project, role, service, allowFrom }: Start): EngineContainer {
    const labels = composeLabels(project, role);
    if (allowFrom !== undefined) labels[ALLOW_FROM] = allowFrom;
    if (service !== undefined) {
      labels['io.tsflannel.service'] = service;
      this.#cluster.apply({
        kind: 'assign-addresses',
        nodeId: node(host),
        services: [{ network: SHOP, name: service }],
      });
    }
    return container(`${host}${slot}-${project}-${role}`, `10.6.${host}.${slot}`, {
      labels,
      published: slot === 2 ? [80] : [],
    });
  }

  #replace({ host, slot }: Place, created: EngineContainer | null): void {
    const containers = this.#containers.get(host) ?? new Map();
    this.#containers.set(host, containers);
    if (created === null) containers.delete(slot);
    else containers.set(slot, created);
    const settings = this.#settingsOf(host);
    const local = localContainers(
      [...containers.values()],
      DOCKER_NETWORKS,
      settings.subnets,
      settings.networks.named,
    );
    const { own } = catalogOf(this.#cluster.log.state, null, { nodeId: node(host), settings, local });
    if (host === 1) this.#local = local;
    else if (own !== null) this.#lists.set(node(host), own);
  }

  #settingsOf(host: number): CatalogSettings {
    const snapshot = view(this.#cluster.log.state, node(host));
    return catalogSettings({ snapshot, routed: new Set([SHOP]), wantsDns: true, hasDnsOnBridges: false });
  }
}
