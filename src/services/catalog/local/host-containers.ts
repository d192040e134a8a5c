/** Keeps the list of this host's containers, also while Docker does not respond. */

import { bridgeOf } from '../../../cluster/state/networks/named-network.ts';
import { Worker } from '../../../lib/async/worker.ts';
import { NONE, reuse } from '../../../lib/collections/immutable.ts';
import type { EngineContainer } from '../../../runtime/containers/containers.ts';
import { type BridgeReader, leaseContainers } from '../../../runtime/containers/lease-containers.ts';
import type { EngineNetwork, EngineState } from '../../../runtime/engine/engine.ts';
import type { EngineWatcher } from '../../../runtime/engine/engine-watcher.ts';
import { DOCKER_BRIDGES, NETWORK_DEVICE } from '../../../runtime/names.ts';
import { isOnLease } from '../../../runtime/networks/problems.ts';
import type { CatalogSettings } from '../catalog.ts';
import { withForeignNetworks } from './foreign-networks.ts';
import type { LocalContainer } from './local-container.ts';
import { reusingDescriber } from './reusing-describer.ts';
import { lacksLabels } from './shared-groups.ts';

export interface HostContainersOptions {
  readonly engine: Pick<EngineWatcher, 'state' | 'containers' | 'runtime' | 'isCurrent' | 'refresh'>;
  readonly system: BridgeReader;
  /** Whether the log lists containers of this host. */
  readonly hasAnnounced: () => boolean;
  /** Called when the containers are found to have gone with their runtime. */
  readonly onGone: () => void;
  readonly onError: (error: unknown) => void;
}

interface RuntimeView {
  readonly state: EngineState;
  readonly containers: readonly EngineContainer[];
}

/** How often the bridges are checked for containers while Docker is down. This is shorter than a restart of Docker. */
const DEPARTURE_MS = 200;

export class HostContainers implements AsyncDisposable {
  /** This host's containers; null before Docker has been read. */
  list: readonly LocalContainer[] | null = null;
  readonly #options: HostContainersOptions;
  readonly #departures: Worker;
  #settings: CatalogSettings | null = null;
  /** What `list` was made from; null once those containers have gone. */
  #view: RuntimeView | null = null;
  #isWithdrawn = false;
  readonly #describeAll = reusingDescriber();

  constructor(options: HostContainersOptions) {
    this.#options = options;
    this.#departures = new Worker({ run: () => this.#clear(), onError: options.onError });
  }

  /** Follows a change of the runtime's containers or of the settings. */
  update(settings: CatalogSettings): void {
    const { engine, hasAnnounced } = this.#options;
    if (this.#isWithdrawn) return;
    // Read the engine again when the first port is forwarded, because more containers have to be inspected then.
    if (settings.ports !== undefined && this.#settings?.ports === undefined) void engine.refresh();
    this.#settings = settings;
    if (engine.state !== null) {
      this.#view = { state: engine.state, containers: engine.containers };
      this.list = reuse(this.list ?? undefined, this.#describe(this.#view, settings));
      if (lacksLabels(this.list, settings.sharingNetworks)) void engine.refresh();
      return;
    }
    const mayHaveContainers = this.list === null ? hasAnnounced() : this.list.length > 0;
    if (mayHaveContainers) this.#departures.wake();
    else if (engine.isCurrent) this.list = NONE;
  }

  /** Counts all containers as stopping from now on, whatever the runtime says. */
  withdraw(): void {
    this.#isWithdrawn = true;
    if (this.#view === null || this.#settings === null) return;
    const containers = this.#view.containers.map((each): EngineContainer => ({ ...each, isStopping: true }));
    this.list = this.#describe({ ...this.#view, containers }, this.#settings);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#departures.close();
  }

  /**
   * Forgets the containers once no runtime responds and the bridges have no ports left, before the next
   * start of Docker gives their addresses to others. Until then they are stopping, or run on (live-restore).
   */
  async #clear(): Promise<void> {
    const { engine, system, onGone } = this.#options;
    if (this.#settings === null) return;
    const { subnets, networks } = this.#settings;
    const ranges = networks.named.map(({ range }) => range);
    const left =
      (await leaseContainers(system, subnets, DOCKER_BRIDGES)) ??
      (await leaseContainers(system, ranges, networks.named.map(bridgeOf)));
    if (engine.state !== null) return;
    if (left !== null) return this.#departures.wake(DEPARTURE_MS);
    this.list = NONE;
    this.#view = null;
    onGone();
  }

  #describe(
    { state: { networks }, containers }: RuntimeView,
    settings: CatalogSettings,
  ): readonly LocalContainer[] {
    const { runtime } = this.#options.engine;
    const { named } = settings.networks;
    const local = this.#describeAll(containers, networks, settings.subnets, named);
    const bridges = [NETWORK_DEVICE, ...named.map(bridgeOf)];
    const carriesQueries = (network: EngineNetwork): boolean => {
      if (runtime.hasDnsOnBridges) return network.name !== runtime.defaultNetwork;
      // Exclude internal networks: the agent forwards some DNS queries, which would open a way out of them.
      return network.device !== null && !network.internal && !isOnLease(network, settings.subnets);
    };
    const foreign = networks.filter((each) => !bridges.includes(each.device ?? '') && carriesQueries(each));
    return withForeignNetworks(local, containers, foreign, runtime.hasDnsOnBridges);
  }
}
