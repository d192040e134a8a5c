/**
 * Finds out who sent a DNS query. The source address usually identifies the container. The exception is a query that
 * Docker forwards from the host's network namespace: Docker 28 and later always do, and earlier versions for a resolver
 * on loopback. QuerySenders then identifies the container with eBPF.
 */

import { ExpiringMap } from '../../../lib/collections/expiring-map.ts';
import { type Cidr, cidrContains } from '../../../lib/net/cidr.ts';
import { type Ip, isLoopback } from '../../../lib/net/ip.ts';
import type { System } from '../../../linux/system.ts';
import type { StartMark } from '../../../runtime/engine/engine-watcher.ts';
import { type NetworkWithSlice, networkAt } from '../../catalog/container-networks.ts';
import type { Client, LocalContainer } from '../../catalog/local/local-container.ts';
import type { Query } from '../intercept/interceptor.ts';
import { UNLISTED_CONTAINER } from '../resolve/lookup.ts';
import { DNS_PORT } from '../resolve/message.ts';
import { QuerySenders } from './query-senders.ts';

export type Sender =
  /** One of these containers, usually the only one. */
  | { readonly kind: 'container'; readonly clients: readonly (Client | LocalContainer)[] }
  /** A program of the host. If `isUnsure`, Docker may be retrying a query from before the agent started. */
  | { readonly kind: 'host'; readonly isUnsure: boolean }
  /** A program of the host, or Docker for one of these containers. */
  | { readonly kind: 'unknown'; readonly clients: readonly Client[] }
  /** Possibly a container that Docker has not described yet. */
  | { readonly kind: 'pending' };

export interface AttributionOptions {
  readonly system: Pick<System, 'root' | 'boundSockets'>;
  /** Whether Docker's list of containers is up to date. */
  readonly isCurrent: () => boolean;
  readonly markDockerStart: () => Promise<StartMark>;
  /** Whether a container is stuck while starting. Its program may already run before Docker can inspect it. */
  readonly hasStuckContainers: () => boolean;
  /** Whether Docker forwards queries to resolvers on other machines from the host's network namespace. */
  readonly forwardsRemotely: () => boolean;
  readonly networks: () => readonly NetworkWithSlice[];
  /** Whether the runtime's DNS server listens on the bridges, and forwards as any program of the host would. */
  readonly hasDnsOnBridges: () => boolean;
  /** Called when a container turns out to be a DNS server. */
  readonly onDnsServer: () => void;
}

/** How long Docker may retry a query: eight seconds, and a margin. */
const RETRIES_MS = 10_000;
/** How long it is remembered that a container does not listen on port 53. */
const NO_SERVER_MS = 2_000;
/**
 * How long an unknown sender's queries wait in case it is a stuck container, and how long that sender is then exempt
 * from further waits.
 */
const DESCRIPTION_MS = 2_000;
const UNDESCRIBED_MS = 600_000;
const CONTAINERS_MAX = 4_096;
const OUTSIDE_CLIENT: Client = { ...UNLISTED_CONTAINER, isOnNetwork: false, getsShortNames: false };

export class Attribution implements Disposable {
  /** The ranges on foreign networks from which containers of the cluster may send queries. */
  foreignSources: readonly Cidr[] = [];
  readonly #options: AttributionOptions;
  #senders: QuerySenders | null = null;
  #recordsSinceMs = Number.POSITIVE_INFINITY;
  /** Shows whether Docker has started since QuerySenders began to record senders. */
  #dockerMark: StartMark | null = null;
  #error: unknown = null;
  #containers: readonly LocalContainer[] = [];
  #byId: ReadonlyMap<string, LocalContainer> = new Map();
  #byAddress: ReadonlyMap<Ip, LocalContainer> = new Map();
  /** The ids of running containers that were seen to listen on port 53, and of those that were seen not to. */
  readonly #servers = new Set<string>();
  readonly #nonServers = new ExpiringMap<string, true>(NO_SERVER_MS, CONTAINERS_MAX);
  /** When each sender that is no running container was first seen, by its address or id. */
  readonly #undescribedSinceMs = new ExpiringMap<string, number>(UNDESCRIBED_MS, CONTAINERS_MAX);

  constructor(options: AttributionOptions) {
    this.#options = options;
  }

  /** Why the senders of forwarded queries cannot be recorded; null if they can. */
  get error(): unknown {
    return this.#error;
  }

  /** The addresses in `foreignSources` of the containers that are on no network of the cluster. */
  get nonMembers(): readonly Ip[] {
    return this.#containers
      .filter(({ isOnNetwork, networks }) => !isOnNetwork && networks.length === 0)
      .flatMap(({ foreign }) => foreign?.addresses.filter((ip) => this.#isForeign(ip)) ?? []);
  }

  /** All addresses from which the containers of a network may send queries; `undefined` is the shared network. */
  addressesOn(network: string | undefined): readonly Ip[] {
    return this.#containers
      .filter(({ isOnNetwork, networks }) =>
        network === undefined ? isOnNetwork : networks.includes(network),
      )
      .flatMap(({ addresses, foreign }) => [...addresses, ...(foreign?.addresses ?? [])]);
  }

  /** The addresses of the containers that get no short names: DNS servers, and those outside the cluster. */
  get dnsServers(): readonly Ip[] {
    return this.#containers
      .filter(({ id, getsShortNames }) => !getsShortNames || this.#servers.has(id))
      .flatMap(({ addresses, foreign }) => [
        ...addresses,
        ...(foreign?.addresses.filter((ip) => this.#isForeign(ip)) ?? []),
      ]);
  }

  /** Begins to record the senders of forwarded queries, unless that has begun or failed before. */
  async start(): Promise<void> {
    if (this.#senders !== null || this.#error !== null) return;
    try {
      this.#senders = new QuerySenders(process.hrtime.bigint, this.#options.system.root);
      this.#recordsSinceMs = this.#senders.isInherited ? Number.NEGATIVE_INFINITY : performance.now();
    } catch (error) {
      this.#error = error;
      return;
    }
    this.#dockerMark = await this.#options.markDockerStart();
  }

  /** Stops recording, because DNS is turned off. */
  stop(): void {
    this.#senders?.discard();
    this.#senders = null;
    this.#dockerMark = null;
    this.#recordsSinceMs = Number.POSITIVE_INFINITY;
  }

  update(containers: readonly LocalContainer[]): void {
    this.#containers = containers.filter(({ isRunning }) => isRunning);
    this.foreignSources = [...new Set(containers.flatMap(({ foreign }) => foreign?.sources ?? []))].sort();
    this.#byId = new Map(containers.map((container) => [container.id, container]));
    this.#byAddress = new Map(
      this.#containers.flatMap((each) =>
        [...each.addresses, ...(each.foreign?.addresses ?? [])].map((ip) => [ip, each] as const),
      ),
    );
    for (const id of this.#servers) if (!this.#byId.get(id)?.isRunning) this.#servers.delete(id);
  }

  senderOf(query: Query): Sender {
    const { origin, from, payload } = query;
    const isCurrent = this.#options.isCurrent();
    if (origin === 'container') {
      const container = this.#byAddress.get(from);
      if (container === undefined && (!isCurrent || this.#mayHaveBeenStuck(from))) return { kind: 'pending' };
      const client = container ? this.asClient(container) : this.#unlisted(from);
      return { kind: 'container', clients: [client] };
    }
    if (this.#options.hasDnsOnBridges()) {
      if (!isCurrent) return { kind: 'pending' };
      // Podman may be forwarding for a container on a foreign network; all other containers' queries arrive under
      // their own address. Stopped containers are candidates too, because they may be starting right now.
      const unseen = [...this.#byId.values()].filter(({ foreign }) => foreign !== undefined);
      if (unseen.length === 0) return { kind: 'host', isUnsure: false };
      return { kind: 'unknown', clients: [OUTSIDE_CLIENT, ...unseen] };
    }
    const mayBeDocker = origin === 'host-local' || this.#options.forwardsRemotely();
    if (this.#error !== null) {
      if (!mayBeDocker) return { kind: 'host', isUnsure: false };
      if (!isCurrent) return { kind: 'pending' };
      const clients = this.#containers
        .filter(({ usesDockerDns }) => usesDockerDns)
        .map((each) => this.asClient(each));
      return clients.length > 0 ? { kind: 'unknown', clients } : { kind: 'host', isUnsure: false };
    }
    query.senderIds ??= this.#senders?.senderOf(payload) ?? [];
    const containers = query.senderIds.map((id) => this.#byId.get(id));
    if (containers.length === 0) {
      const isUnsure = mayBeDocker && this.#mayRetryUnrecorded();
      return isUnsure && !isCurrent ? { kind: 'pending' } : { kind: 'host', isUnsure };
    }
    // A container's networks may have changed since it was last seen running.
    if (!isCurrent && !containers.every((each) => each?.isRunning)) return { kind: 'pending' };
    if (containers.some((each) => each?.isRunning === false && this.#mayHaveBeenStuck(each.id)))
      return { kind: 'pending' };
    return {
      kind: 'container',
      clients: containers.map((each) => (each ? this.asClient(each) : OUTSIDE_CLIENT)),
    };
  }

  [Symbol.dispose](): void {
    this.#senders?.[Symbol.dispose]();
  }

  /**
   * Whether Docker may still retry a query that it first sent before senders were recorded. A Docker that has started
   * since then has no such query, and making its queries wait would deadlock: it lists no container until it has
   * resolved the server names of the containers' log drivers.
   */
  #mayRetryUnrecorded(): boolean {
    return !this.#dockerMark?.hasStartedSince && performance.now() < this.#recordsSinceMs + RETRIES_MS;
  }

  /**
   * Whether a sender may be a stuck container that Docker is about to describe. One that Docker never lists,
   * such as a step of a build, waits only once.
   */
  #mayHaveBeenStuck(sender: string): boolean {
    if (!this.#options.hasStuckContainers()) return false;
    const sinceMs = this.#undescribedSinceMs.get(sender);
    if (sinceMs === undefined) this.#undescribedSinceMs.set(sender, performance.now());
    return sinceMs === undefined || performance.now() - sinceMs < DESCRIPTION_MS;
  }

  #isForeign(address: Ip): boolean {
    return this.foreignSources.some((range) => cidrContains(range, address));
  }

  #unlisted(address: Ip): Client {
    return this.#isForeign(address) ? OUTSIDE_CLIENT : unlistedClient(this.#options.networks(), address);
  }

  /** The container as a DNS client. It gets no short names if it listens on port 53. */
  asClient(container: LocalContainer): LocalContainer {
    return container.getsShortNames && this.#isServer(container)
      ? { ...container, getsShortNames: false }
      : container;
  }

  #isServer({ id, pid }: LocalContainer): boolean {
    if (this.#servers.has(id)) return true;
    if (this.#nonServers.get(id)) return false;
    if (!listensOnDnsPort(this.#options.system, id, pid)) {
      this.#nonServers.set(id, true);
      return false;
    }
    this.#servers.add(id);
    this.#options.onDnsServer();
    return true;
  }
}

/** The DNS client for a container that Docker has not listed, inferred from the network that its address is in. */
export function unlistedClient(networks: readonly NetworkWithSlice[], address: Ip): Client {
  const network = networkAt(networks, address);
  if (network === undefined) return UNLISTED_CONTAINER;
  return { ...UNLISTED_CONTAINER, isOnNetwork: false, networks: [network.id], isInternal: network.internal };
}

/** Whether a container has a UDP socket on port 53 that others can reach. Not every image declares that port. */
function listensOnDnsPort(system: AttributionOptions['system'], id: string, pid: number): boolean {
  const sockets = system.boundSockets({ id, pid }, 'udp') ?? [];
  return sockets.some(({ address, port }) => port === DNS_PORT && !isLoopback(address));
}
