/** Keeps the list of this host's containers and their networks, also while Docker does not respond. */
import { bridgeOf } from '../../cluster/state/named-network.ts';
import type { Log } from '../../lib/log.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { Worker } from '../../lib/worker.ts';
import { leaseContainers } from '../../runtime/containers/lease-containers.ts';
import type { EngineState } from '../../runtime/engine/engine.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';
import { NETWORK_DEVICE } from '../../runtime/names.ts';
import { withForeignNetworks } from '../dns/senders/foreign-networks.ts';
import type { ContainerNetworks } from './container-networks.ts';
import { type LocalContainer, localContainers } from './local-containers.ts';

export interface HostContainersOptions {
  readonly engine: EngineWatcher;
  /** The subnets that this host's containers may be in. With none, no query is answered. */
  readonly subnets: () => readonly Cidr[];
  readonly networks: () => ContainerNetworks;
  readonly log: Log;
  /** Whether the log lists containers of this host. */
  readonly hasAnnounced: () => boolean;
  /** Called when the containers are found to have gone with their engine. */
  readonly onGone: () => void;
  readonly onError: (error: unknown) => void;
}

/** How often it is checked whether containers still run without their engine. Docker takes longer to start again. */
const DEPARTURE_MS = 200;

export class HostContainers implements AsyncDisposable {
  /** Null before Docker has been read. Until then the log tells this host's containers. */
  list: readonly LocalContainer[] | null = null;
  networks: ContainerNetworks;
  readonly #options: HostContainersOptions;
  readonly #departures: Worker;
  #invalidNames: readonly string[] = [];

  constructor(options: HostContainersOptions) {
    this.#options = options;
    this.networks = options.networks();
    this.#departures = new Worker({ run: () => this.#clear(), onError: options.onError });
  }

  /** The named networks that have DNS on this host. */
  get named(): ContainerNetworks['named'] {
    return this.#options.subnets().length === 0 ? [] : this.networks.named;
  }

  /** To be called when the containers, the subnets or the networks of this host may have changed. */
  update(): void {
    const { engine, networks } = this.#options;
    // A DNS server on another network's gateway would respond to a query that we pass on with that network's names.
    this.networks = { ...networks(), ...(engine.runtime.hasDnsOnBridges && { gateways: [] }) };
    if (engine.state !== null) this.#set(this.#describe(engine.state));
    else this.#departures.wake();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#departures.close();
  }

  /**
   * Forgets the containers once no engine responds and the bridges have no ports left, before the next start of Docker gives
   * their addresses to others. Until then they are stopping, or run on (live-restore).
   */
  async #clear(): Promise<void> {
    const { engine, subnets, hasAnnounced, onGone } = this.#options;
    const { list, named } = this;
    if (subnets().length === 0 || !(list === null ? hasAnnounced() : list.length > 0)) return;
    const ranges = named.map(({ range }) => range);
    const left = (await leaseContainers(subnets())) ?? (await leaseContainers(ranges, named.map(bridgeOf)));
    if (engine.state !== null) return;
    if (left !== null) return this.#departures.wake(DEPARTURE_MS);
    this.#set([]);
    onGone();
  }

  #describe({ networks }: EngineState): readonly LocalContainer[] {
    const { containers, runtime } = this.#options.engine;
    const local = localContainers(containers, networks, this.#options.subnets(), this.named);
    if (!runtime.hasDnsOnBridges) return local;
    const bridges = [NETWORK_DEVICE, ...this.named.map(bridgeOf)];
    const foreign = networks.filter(
      ({ name, device }) => name !== runtime.defaultNetwork && !bridges.includes(device ?? ''),
    );
    return withForeignNetworks(local, containers, foreign);
  }

  #set(containers: readonly LocalContainer[]): void {
    this.list = containers;
    const invalid = containers.flatMap((each) => (each.addresses.length > 0 ? each.invalidNames : []));
    const names = invalid.filter((name) => !this.#invalidNames.includes(name));
    this.#invalidNames = invalid;
    const text = 'Some container names are not valid DNS labels and cannot be resolved.';
    if (names.length > 0) this.#options.log.warn('names-unusable', text, { names });
  }
}
