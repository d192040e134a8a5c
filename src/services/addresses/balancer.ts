/**
 * Keeps the kernel's side of service addresses up to date: the table of balancing-table.ts, the bridge ports
 * of local replicas, conntrack's timeout for half-closed connections, and the conntrack entries that lead to a
 * withdrawn replica. All of it stays in the kernel when the agent stops.
 */

import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { BRIDGE_PREFIX, bridgeOf } from '../../cluster/state/networks/named-network.ts';
import { servicePool } from '../../cluster/state/networks/service-addresses.ts';
import { CpuBudget } from '../../lib/async/cpu-budget.ts';
import { Worker } from '../../lib/async/worker.ts';
import { concat, haveSameItems } from '../../lib/collections/immutable.ts';
import { messageOf } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { type NftTables, setOrThrow, type TableClaim } from '../../linux/firewall/nft/nft-tables.ts';
import type { System } from '../../linux/system.ts';
import type { Catalog, Feature } from '../catalog/catalog.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { balancingTables, SERVICES_TABLE } from './balancing-table.ts';
import { type Destinations, destinationsOf, isStranded, mayStrand } from './destinations.ts';
import type { HalfCloseTimeout } from './half-close.ts';
import type { TableTargets } from './table-targets.ts';

export interface BalancerOptions {
  readonly tables: Pick<NftTables, 'claim'>;
  readonly system: Pick<System, 'enableHairpin' | 'deleteConntrackEntries'>;
  readonly halfClose: Pick<HalfCloseTimeout, 'raise' | 'restore'>;
  readonly targets: TableTargets;
  readonly log: Log;
}

export class Balancer implements Feature {
  readonly #system: BalancerOptions['system'];
  readonly #targets: TableTargets;
  readonly #claim: TableClaim;
  readonly #writer: Worker;
  readonly #cleaner: Worker;
  /** Keeps the timeout in a worker of its own, because service addresses also work where sysctls are read-only. */
  readonly #timeoutKeeper: Worker;
  /**
   * The CPU budget for deleting conntrack entries. A read of the conntrack table takes long on a busy host.
   */
  readonly #cleaning = new CpuBudget({ share: 0.1, burstMs: 200 });
  #isWriting = false;
  /** The number that `#targets` has given the kernel's table. */
  #table = 0;
  /** The last table whose write may have left conntrack entries of earlier ones; null once they are deleted. */
  #uncleanTable: number | null = null;
  /** Whether the kernel's table has any service address; null before the first write. */
  #hasServices: boolean | null = null;
  #catalog: Catalog | null = null;
  /** The destinations that the kernel's table has, by service address. */
  #destinations: ReadonlyMap<Ip, Destinations> = new Map();
  /** The replicas whose bridge ports are in hairpin mode, each identified by its pid and addresses. */
  #hairpinned: ReadonlySet<string> = new Set();

  constructor(options: BalancerOptions) {
    this.#system = options.system;
    this.#targets = options.targets;
    const onError = (error: unknown): void => options.log.warn('services-not-balanced', messageOf(error));
    // Clean up conntrack after the table has been repaired: connections that began while it was missing have entries
    // without NAT.
    this.#claim = options.tables.claim(SERVICES_TABLE, ['ip'], () => {
      if (!this.#isWriting) this.#clean();
    });
    this.#writer = new Worker({ run: () => this.#write(), onError });
    this.#cleaner = new Worker({
      run: (signal) => this.#cleaning.charge(() => this.#releaseFlows(signal)),
      onError,
    });
    this.#timeoutKeeper = new Worker({
      run: () => (this.#hasServices ? options.halfClose.raise() : options.halfClose.restore()),
      retryMs: 60_000,
      onError: (error) => options.log.warn('half-close-not-set', messageOf(error)),
    });
  }

  get problems(): readonly Problem[] {
    const error = this.#claim.error ?? this.#writer.error ?? this.#cleaner.error;
    if (error === null) return [];
    const outdated = this.#targets.outdated(this.#catalog?.services ?? []);
    return [problem('services-not-balanced', { reason: messageOf(error), outdated })];
  }

  update(catalog: Catalog): void {
    // Leave the previous agent's table in place until this agent has caught up: the table is more recent than the
    // catalog.
    if (!catalog.knowsCluster || !catalog.isCaughtUp) return;
    const before = this.#catalog;
    this.#catalog = catalog;
    if (before === null || !balancesAlike(before, catalog)) this.#writer.wake();
  }

  followPorts(): void {
    this.#hairpinned = new Set();
    this.#writer.wake();
  }

  /** Resolves with whether the kernel has the table for the last catalog. */
  async flush(): Promise<boolean> {
    await this.#writer.finish();
    return this.#writer.error === null;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#writer.close(), this.#cleaner.close(), this.#timeoutKeeper.close()]);
  }

  async #write(): Promise<void> {
    if (this.#catalog === null) return;
    const { settings, services, local } = this.#catalog;
    const networks = settings.networks.named.filter(({ id }) => settings.balancedNetworks.includes(id));
    const balanced = networks.map((network) => ({
      bridge: bridgeOf(network),
      pool: servicePool(network.range),
      hasHostAccess: network.hasHostAccess === true,
      services: services.filter((service) => service.network === network.id).map(destinationsOf),
    }));
    const destinations = concat(balanced.map((network) => network.services));
    const table = this.#targets.add(destinations);
    this.#isWriting = true;
    await setOrThrow(this.#claim, balancingTables(balanced)).finally(() => {
      this.#isWriting = false;
    });

    const before = this.#destinations;
    this.#table = table;
    this.#destinations = new Map(destinations.map((each) => [each.address, each]));
    if (destinations.some((each) => mayStrand(before.get(each.address), each))) {
      this.#uncleanTable = table;
      this.#clean();
    }
    if (this.#uncleanTable === null) this.#targets.forgetBefore(table);
    const hadServices = this.#hasServices;
    this.#hasServices = destinations.length > 0;
    if (this.#hasServices !== hadServices) await this.#timeoutKeeper.finish();
    await this.#enableHairpin(local ?? []);
  }

  /**
   * Turns on hairpin mode on the ports of new local replicas. With br_netfilter, a connection from a replica
   * to itself has to leave the bridge by the port at which it came in.
   */
  async #enableHairpin(local: readonly LocalContainer[]): Promise<void> {
    const replicas = local.filter(({ service, pid }) => service !== null && pid > 0);
    const pids = new Map(replicas.map(({ pid, addresses }) => [`${pid} ${addresses}`, pid]));
    const added = [...pids].flatMap(([key, pid]) => (this.#hairpinned.has(key) ? [] : pid));
    if (added.length > 0) await this.#system.enableHairpin(BRIDGE_PREFIX, added);
    this.#hairpinned = new Set(pids.keys());
  }

  #clean(): void {
    this.#cleaner.wake(this.#cleaning.waitMs);
  }

  async #releaseFlows(signal: AbortSignal): Promise<void> {
    const table = this.#table;
    try {
      if (this.#destinations.size === 0) return;
      await this.#system.deleteConntrackEntries((entry) => isStranded(this.#destinations, entry), signal);
    } finally {
      // Go on after a failure too, or a kernel without conntrack's netlink interface would never open those addresses.
      if (this.#uncleanTable !== null && this.#uncleanTable <= table) this.#uncleanTable = null;
      if (!signal.aborted) this.#targets.forgetBefore(this.#uncleanTable === null ? this.#table : table);
    }
  }
}

function balancesAlike(a: Catalog, b: Catalog): boolean {
  if (a.settings !== b.settings || a.local !== b.local) return false;
  return haveSameItems(a.services, b.services, (one, other) =>
    isDeepStrictEqual(destinationsOf(one), destinationsOf(other)),
  );
}
