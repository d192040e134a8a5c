/**
 * A model of this host's running containers and their networks, both the cluster's and the runtime's own. It tells
 * through which network a container reaches an address or resolves a name. Pure.
 */
import { bridgeOf, type NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { type Cidr, cidrContains } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import type { EngineContainer, EngineEndpoint } from '../../runtime/containers/containers.ts';
import { hasGateway, orderedEndpoints } from '../../runtime/containers/default-route.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import { DEFAULT_BRIDGE } from '../../runtime/names.ts';
import type { Runtime } from '../../runtime/runtime.ts';
import type { NetworkWithSlice } from '../../services/catalog/container-networks.ts';
import { composeOf } from '../../services/catalog/local/compose.ts';

export interface TopologyInput {
  readonly runtime: Pick<Runtime, 'name' | 'defaultNetwork'>;
  readonly containers: readonly EngineContainer[];
  readonly networks: readonly EngineNetwork[];
  readonly named: readonly NetworkWithSlice[];
  /** The named networks whose `--egress-projects` may apply, including those without a subnet on this host. */
  readonly listing?: readonly NamedNetwork[];
  /** This host's subnets of the shared network. */
  readonly subnets: readonly Cidr[];
}

/** A running container on one network. */
export interface Endpoint {
  readonly container: EngineContainer;
  readonly network: EngineNetwork;
  readonly kind: 'named' | 'shared' | 'local';
  /** The named network; null if `kind` is not `named`. */
  readonly named: NetworkWithSlice | null;
  readonly addresses: readonly [Ip, ...Ip[]];
  /** The names that the runtime resolves to the container on this network, in lower case. */
  readonly names: readonly string[];
  /** The values of `--link`, as `name:alias`. */
  readonly links: readonly string[];
}

/** How a container's packets to one address leave it. */
export interface Route {
  readonly endpoint: Endpoint;
  readonly source: Ip;
  /** False if the packets go to the network's gateway. */
  readonly isOnLink: boolean;
}

const SHORT_ID_LENGTH = 12;

export class Topology {
  /** The running containers, including sidecars. */
  readonly containers: readonly EngineContainer[];
  readonly endpoints: readonly Endpoint[];
  readonly networks: readonly EngineNetwork[];
  readonly listing: readonly NamedNetwork[];
  /**
   * Whether the runtime is Docker, which tries a container's networks in a fixed order. Podman may use any of
   * them.
   */
  readonly isDocker: boolean;
  readonly #input: TopologyInput;
  readonly #byContainer: ReadonlyMap<string, readonly Endpoint[]>;
  readonly #byNetwork: ReadonlyMap<EngineNetwork, readonly Endpoint[]>;
  readonly #byName: ReadonlyMap<string, readonly { readonly endpoint: Endpoint }[]>;

  constructor(input: TopologyInput) {
    const networks = new Map<string, EngineNetwork>();
    for (const network of input.networks) networks.set(network.id, network).set(network.name, network);
    this.#input = input;
    this.containers = input.containers.filter(({ state }) => state !== 'stopped');
    this.endpoints = this.containers.flatMap((container) => describeEndpoints(container, networks, input));
    this.networks = input.networks;
    this.listing = input.listing ?? [];
    this.isDocker = input.runtime.name === 'Docker';
    this.#byContainer = groupBy(this.endpoints, ({ container }) => container.id);
    this.#byNetwork = groupBy(this.endpoints, ({ network }) => network);
    const records = this.endpoints.flatMap((endpoint) => endpoint.names.map((name) => ({ name, endpoint })));
    this.#byName = groupBy(records, ({ name, endpoint }) => `${endpoint.network.id} ${name}`);
  }

  /** A container's endpoints, in Docker's order. A sidecar has those of its owner. */
  endpointsOf({ id, networkOwner }: EngineContainer): readonly Endpoint[] {
    return this.#byContainer.get(networkOwner ?? id) ?? [];
  }

  endpointsOn(network: EngineNetwork): readonly Endpoint[] {
    return this.#byNetwork.get(network) ?? [];
  }

  endpointAt(ip: Ip): Endpoint | undefined {
    return this.endpoints.find(({ addresses }) => addresses.includes(ip));
  }

  /** The endpoints that may have a container's default route. With Docker there is at most one. */
  exitsOf(container: EngineContainer): readonly Endpoint[] {
    const exits = this.endpointsOf(container).filter(({ network }) => hasGateway(network));
    return this.isDocker ? exits.slice(0, 1) : exits;
  }

  /** How a container's packets to `ip` leave it; null if it has no route to that address. */
  routeTo(container: EngineContainer, ip: Ip): Route | null {
    const onLink = this.endpointsOf(container).find(({ network }) =>
      network.subnets.some((subnet) => cidrContains(subnet, ip)),
    );
    const endpoint = onLink ?? this.exitsOf(container)[0];
    const source = endpoint?.addresses.find((address) => ipFamily(address) === ipFamily(ip));
    if (endpoint === undefined || source === undefined) return null;
    return { endpoint, source, isOnLink: onLink !== undefined };
  }

  /** The endpoints on the networks of `container` that have `name`, as a link alias, a plain name or NAME.NETWORK. */
  holdersOf(container: EngineContainer, name: string): readonly Endpoint[] {
    const own = this.endpointsOf(container);
    const linked = own.flatMap(({ network, links }) => this.#holdersOn(network, linkTarget(links, name)));
    if (linked.length > 0) return linked;
    const plain = own.flatMap(({ network }) => this.#holdersOn(network, name));
    if (plain.length > 0) return plain;
    return own.flatMap(({ network }) => this.#holdersOn(network, withoutNetwork(name, network)));
  }

  /**
   * The endpoints to which the runtime resolves `name` for a container. Docker uses only the first network that has
   * the name. The cluster's DNS gets the query only if the result is empty.
   */
  resolve(container: EngineContainer, name: string): readonly Endpoint[] {
    const holders = this.holdersOf(container, name);
    return this.isDocker ? holders.filter(({ network }) => network === holders[0]?.network) : holders;
  }

  /** Whether the runtime resolves names for a container, as on every user-defined network. */
  hasRuntimeDns(container: EngineContainer): boolean {
    return this.endpointsOf(container).some(({ names }) => names.length > 0);
  }

  /** The containers on this one's networks that were not inspected, and so may have further aliases. */
  uninspectedNeighbours(container: EngineContainer): readonly EngineContainer[] {
    const neighbours = this.endpointsOf(container).flatMap(({ network }) => this.endpointsOn(network));
    return [...new Set(neighbours.map((each) => each.container))].filter(({ details }) => details === null);
  }

  /** The topology in which these inspections replace what was known of their containers. */
  withInspections(inspected: readonly EngineContainer[]): Topology {
    if (inspected.length === 0) return this;
    const containers = this.containers.map((known) => inspected.find(({ id }) => id === known.id) ?? known);
    return new Topology({ ...this.#input, containers });
  }

  #holdersOn(network: EngineNetwork, name: string | null): readonly Endpoint[] {
    if (name === null) return [];
    return this.#byName.get(`${network.id} ${name}`)?.map(({ endpoint }) => endpoint) ?? [];
  }
}

function describeEndpoints(
  container: EngineContainer,
  networks: ReadonlyMap<string, EngineNetwork>,
  input: TopologyInput,
): readonly Endpoint[] {
  const isShared = (ip: Ip): boolean => input.subnets.some((subnet) => cidrContains(subnet, ip));
  return orderedEndpoints(container, networks).flatMap(({ endpoint, network }): readonly Endpoint[] => {
    const [first, ...others] = endpoint.addresses;
    if (first === undefined) return [];
    const addresses = [first, ...others] as const;
    const named = input.named.find((each) => bridgeOf(each) === network.device) ?? null;
    const otherKind = addresses.some(isShared) ? 'shared' : 'local';
    const hasDns = network.name !== DEFAULT_BRIDGE && network.name !== input.runtime.defaultNetwork;
    const names = hasDns ? runtimeNames(container, endpoint) : [];
    return [
      {
        container,
        network,
        kind: named ? 'named' : otherKind,
        named,
        addresses,
        names,
        links: endpoint.links,
      },
    ];
  });
}

function runtimeNames(container: EngineContainer, { aliases }: EngineEndpoint): readonly string[] {
  const { id, name, labels, details } = container;
  // Only an inspection shows aliases, but Compose always adds the service's name as an alias.
  const further =
    details === null ? [composeOf(labels).service ?? name] : [details.hostname || name, ...aliases];
  const all = [name, id.slice(0, SHORT_ID_LENGTH), ...further];
  return [...new Set(all.map((each) => each.toLowerCase()))];
}

function linkTarget(links: readonly string[], name: string): string | null {
  for (const link of links) {
    const [target = '', alias] = link.toLowerCase().split(':');
    if (alias === name) return target;
  }
  return null;
}

function withoutNetwork(name: string, network: EngineNetwork): string | null {
  const suffix = `.${network.name.toLowerCase()}`;
  return name.endsWith(suffix) ? name.slice(0, -suffix.length) : null;
}
