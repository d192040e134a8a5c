/**
 * Tracks the DNS servers that `--egress internet` has to permit. resolvers.json in the run directory passes them on to
 * the next agent, and exists while a container runs on a named network, or on the bridge of a Compose project whose
 * egress is limited.
 */

import { join } from 'node:path';
import type { NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { limitsEgress } from '../../config/restrictions.ts';
import { Worker } from '../../lib/async/worker.ts';
import { reuse } from '../../lib/collections/immutable.ts';
import { messageOf } from '../../lib/errors.ts';
import { StateFile, type StateFormat } from '../../lib/files/state-file.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { canonicalJson } from '../../lib/text/strict-json.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { readAllResolvers } from '../../runtime/containers/resolver-settings.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';
import { readDaemonArguments } from '../../runtime/startup/daemon-arguments.ts';
import type { Catalog } from '../../services/catalog/catalog.ts';
import type { LocalContainer } from '../../services/catalog/local/local-container.ts';
import {
  NO_HISTORY,
  type ResolverHistory,
  resolverHistory,
  resolversOf,
  withObservation,
} from '../../services/dns/upstream/resolver-history.ts';
import { listingNetwork, ownerOf } from '../../services/policy/egress/project-bridges.ts';

interface Sources {
  readonly engine: Pick<EngineWatcher, 'isCurrent' | 'client' | 'state'>;
  readonly catalog: () => Pick<Catalog, 'local' | 'settings'> | undefined;
  readonly networks: () => readonly NamedNetwork[];
  /** Called when dockerd's command line has changed. */
  readonly onChange: () => void;
}

const FORMAT: StateFormat<ResolverHistory> = {
  schema: resolverHistory,
  bytesMax: 16 << 20,
  stringify: canonicalJson,
  parentMode: 0o755,
};

export class ContainerResolvers implements AsyncDisposable {
  readonly #root: string;
  readonly #file: StateFile<ResolverHistory>;
  readonly #worker: Worker;
  #sources: Sources | null = null;
  #history: ResolverHistory;
  #daemonArguments: readonly string[] = [];
  /** The connection to the dockerd process whose command line is in `#daemonArguments`. */
  #argumentsOf: EngineWatcher['client'] = null;

  /** Opens the tracker with the previous agent's resolvers.json. A file that cannot be read counts as missing. */
  static async open(root: string, runDir: string, log: Log): Promise<ContainerResolvers> {
    const file = new StateFile(join(runDir, 'resolvers.json'), FORMAT);
    const saved = await file.read().catch(() => null);
    return new ContainerResolvers(root, file, saved ?? NO_HISTORY, log);
  }

  private constructor(root: string, file: StateFile<ResolverHistory>, history: ResolverHistory, log: Log) {
    this.#root = root;
    this.#file = file;
    this.#history = history;
    this.#worker = new Worker({
      run: () => this.#refresh(),
      onError: (error) => log.warn('resolvers-not-saved', `Cannot write ${file.path}: ${messageOf(error)}`),
    });
  }

  /**
   * Connects the tracker to its sources, which start after the firewall. Until then, all servers of the previous agent
   * are permitted.
   */
  follow(sources: Sources): void {
    this.#sources = sources;
  }

  /** Schedules an update. Call it when the containers have changed. */
  wake(): void {
    this.#worker.wake();
  }

  /** The DNS servers that new containers get, and those that running containers with limited egress got earlier. */
  permitted(): readonly Ip[] {
    this.#observe();
    this.wake();
    const catalog = this.#sources?.catalog();
    const networks = catalog?.settings.networks.named.filter(limitsEgress) ?? [];
    const onBridges = this.#onConfinedBridges();
    const isConfined = (container: LocalContainer): boolean =>
      onBridges.has(container.name) || networks.some(({ id }) => container.networks.includes(id));
    const confined = catalog?.local?.filter((container) => container.isRunning && isConfined(container));
    return resolversOf(this.#history, confined ?? null);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  /** The names of the running containers on the networks of the projects in `--egress-projects`. */
  #onConfinedBridges(): ReadonlySet<string> {
    const named = this.#sources?.networks() ?? [];
    const networks = this.#sources?.engine.state?.networks ?? [];
    const confined = networks.filter((network) => listingNetwork(named, ownerOf(network)) !== undefined);
    return new Set(confined.flatMap(({ containers }) => containers));
  }

  #observe(): void {
    const engine = this.#sources?.engine;
    const isInformed = engine?.isCurrent && (engine.client === null || engine.client === this.#argumentsOf);
    const local = isInformed ? this.#sources?.catalog()?.local : null;
    const running = local?.filter(({ isRunning }) => isRunning) ?? null;
    const configured = readAllResolvers(this.#root, this.#daemonArguments);
    this.#history = reuse(this.#history, withObservation(this.#history, configured, running));
  }

  async #refresh(): Promise<void> {
    const sources = this.#sources;
    const catalog = sources?.catalog();
    if (!sources || !catalog) return;
    if (catalog.settings.networks.named.length > 0) {
      await this.#readArguments(sources);
      this.#observe();
    }
    if (catalog.local === null) return;
    const isNeeded =
      this.#onConfinedBridges().size > 0 ||
      catalog.local.some(({ isRunning, networks }) => isRunning && networks.length > 0);
    await this.#file.update(isNeeded ? this.#history : null);
  }

  async #readArguments({ engine, onChange }: Sources): Promise<void> {
    const { client } = engine;
    // Read dockerd's arguments even while it is starting, because it runs containers before it accepts API
    // connections.
    const isStarting = client === null && !engine.isCurrent;
    if (!isStarting && (client === null || client === this.#argumentsOf)) return;
    const before = this.#daemonArguments;
    this.#daemonArguments = reuse(before, await readDaemonArguments(new HostFiles(this.#root)));
    this.#argumentsOf = client;
    if (this.#daemonArguments !== before) onChange();
  }
}
