/**
 * Maintains the nftables tables of egress-table.ts, in the kernel and in the drop-in that loads them at boot, and
 * collects the connections that they deny. A new bridge is unrestricted until it has its rules, so writing them waits
 * neither for the main firewall nor for the disk.
 */

import { isDeepStrictEqual } from 'node:util';
import type { EgressDenial } from '../../../api/applications.ts';
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import type { LeaseSnapshot } from '../../../cluster/state/leases/lease.ts';
import type { NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import type { NetworkConfig } from '../../../config/network-config.ts';
import type { SetReader } from '../../../dataplane/firewall/drivers/read-drops.ts';
import type { NetworkEnvironment } from '../../../dataplane/firewall/rules/config.ts';
import { isNetworkBridge } from '../../../dataplane/firewall/rules/networks/bridge-filter.ts';
import { EGRESS_TABLE, environmentSets } from '../../../dataplane/firewall/rules/restricted/egress.ts';
import type { BootFilters } from '../../../dataplane/firewall/standby/boot-filters.ts';
import { unlessBug } from '../../../lib/async/supervisor.ts';
import { Worker } from '../../../lib/async/worker.ts';
import { HostError, messageOf } from '../../../lib/errors.ts';
import { StateFile } from '../../../lib/files/state-file.ts';
import type { Log } from '../../../lib/logging/log.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { NftTables, TableClaim } from '../../../linux/firewall/nft/nft-tables.ts';
import type { EngineEvent } from '../../../runtime/engine/engine-event.ts';
import type { EngineWatcher } from '../../../runtime/engine/engine-watcher.ts';
import { containerNetworks } from '../../catalog/container-networks.ts';
import { AttemptLog } from '../attempt-log.ts';
import { AttemptSets, COLLECT_MS } from '../attempt-sets.ts';
import { BridgeTracker } from './bridge-tracker.ts';
import { EGRESS_FORMAT, type SavedEgress } from './egress-file.ts';
import { describeRecords, EGRESS_RULES, type Senders } from './egress-records.ts';
import { ipv4Tables, ipv6Tables } from './egress-table.ts';
import { confinedBridges, isRecorded, ownerOf } from './project-bridges.ts';
import { identitiesByAddress } from './senders.ts';

export interface HostEnvironment extends NetworkEnvironment {
  /** The host's own IPv4 addresses. */
  readonly hostAddresses: readonly Ip[];
}

export interface EgressKeeperOptions {
  readonly engine: Pick<EngineWatcher, 'state' | 'client' | 'containers'>;
  readonly snapshot: () => LeaseSnapshot<NetworkConfig> | null;
  /** The restricted networks that the cluster no longer knows. Their projects stay confined. */
  readonly formerNetworks?: () => readonly NamedNetwork[];
  readonly readEnvironment: () => Promise<HostEnvironment>;
  readonly tables: Pick<NftTables, 'claim' | 'deleteElements'>;
  readonly system: SetReader;
  /** Writes the boot drop-in; null on a host where systemd does not start the runtime. */
  readonly bootFilters: Pick<BootFilters, 'sync'> | null;
  readonly path: string;
  readonly log: Log;
}

export interface EgressReport {
  /** The denials, the latest first. */
  readonly denials: readonly EgressDenial[];
  readonly isComplete: boolean;
}

const SAVE_RETRY_MS = 10_000;
const EMPTY_ENVIRONMENT: HostEnvironment = { nearby: [], resolvers: [], hostAddresses: [] };

export class EgressKeeper {
  readonly #options: EgressKeeperOptions;
  /** One table per address family, written separately, so that a kernel without the IPv6 modules still restricts IPv4. */
  readonly #ipv4: TableClaim;
  readonly #ipv6: TableClaim;
  readonly #tracker: BridgeTracker;
  readonly #writer: Worker;
  readonly #saver: Worker;
  readonly #restored: Promise<void>;
  readonly #log = new AttemptLog(EGRESS_RULES);
  readonly #sets: AttemptSets;
  readonly #file: StateFile<SavedEgress>;
  /** The input of the last write. */
  #senders: Senders | null = null;
  /** The networks of the last write that the kernel accepted, and of the writes that it has refused since. */
  #earlierNetworks: readonly NamedNetwork[] = [];
  #collectAtMs = 0;

  constructor(options: EgressKeeperOptions) {
    const { tables, system, engine, path, log } = options;
    this.#options = options;
    this.#tracker = new BridgeTracker(engine);
    this.#sets = new AttemptSets({
      table: EGRESS_TABLE,
      families: ['ip'],
      tables,
      system,
      onFull: () => this.#log.noteOverflow(Date.now()),
      onError: (error) => log.warn('egress-not-saved', messageOf(error)),
    });
    this.#file = new StateFile(path, EGRESS_FORMAT);
    this.#writer = new Worker({
      run: () => this.#write(),
      // A bug is rethrown: if it were only logged, new bridges would stay unrestricted.
      onError: unlessBug((error) => log.warn('egress-not-applied', messageOf(error))),
    });
    this.#saver = new Worker({
      run: () => this.#save(),
      retryMs: SAVE_RETRY_MS,
      onError: (error) => log.warn('egress-not-saved', messageOf(error)),
    });
    // Save again after each write, so that tables that the kernel refused reach the drop-in once a retry succeeds.
    const onWrite = (): void => this.#saver.wake(SAVE_RETRY_MS);
    this.#ipv4 = tables.claim(EGRESS_TABLE, ['ip'], onWrite);
    this.#ipv6 = tables.claim(EGRESS_TABLE, ['ip6'], onWrite);
    this.#restored = this.#restore().catch(() => undefined); // each save tries again, and reports the error
  }

  /** Why the kernel lacks rules for a network; null if it has them all. */
  failureOn(networkId: string): Problem | null {
    const network = this.#affectedNetworks.find(({ id }) => id === networkId);
    if (network === undefined) return null;
    const error = this.#refusal ?? this.#writer.error;
    if (error !== null)
      return problem('egress-not-applied', { network: network.name, reason: messageOf(error) });
    const { state } = this.#options.engine;
    if (state?.runtime !== 'Podman') return null;
    const owners = state.networks.map(ownerOf);
    const projects = network.egressProjects?.filter((project) => owners.includes(project)) ?? [];
    return projects.length === 0
      ? null
      : problem('egress-projects-unsupported', { network: network.name, projects });
  }

  get problems(): readonly Problem[] {
    const failures = this.#affectedNetworks.flatMap(({ id }) => this.failureOn(id) ?? []);
    const { error } = this.#saver;
    return error === null
      ? failures
      : [...failures, problem('egress-not-saved', { reason: messageOf(error) })];
  }

  /** The denials in the log and in the kernel. Throws a NetlinkError. */
  report(): EgressReport {
    const senders = this.#log.owners;
    if (senders === null || this.#isIdle) return { denials: [], isComplete: true };
    const inKernel = this.#sets.read();
    const nowMs = Date.now();
    const { records, isComplete } = this.#log.report(inKernel, nowMs);
    return { denials: describeRecords(records, senders, nowMs), isComplete };
  }

  /**
   * Schedules a write. Call it when the networks, the runtime's state or the host's network environment may
   * have changed.
   */
  wake(): void {
    this.#tracker.followEngine();
    if (!this.#isIdle) this.#writer.wake();
  }

  async noteEvent(event: EngineEvent): Promise<void> {
    if (!this.#isIdle && (await this.#tracker.noteEvent(event))) await this.#writer.finish();
  }

  /** Resolves when a write of the newest options has ended. `failureOn` tells whether it failed. */
  async flush(): Promise<void> {
    if (!this.#isIdle) await this.#writer.finish();
  }

  async close(): Promise<void> {
    await this.#writer.close();
    if (this.#senders !== null) await this.#collect(this.#senders);
    await this.#saver.finish();
    await this.#saver.close();
  }

  get #networks(): readonly NamedNetwork[] {
    const { snapshot, formerNetworks } = this.#options;
    return [...(snapshot()?.networks?.list ?? []), ...(formerNetworks?.() ?? [])].filter(isRecorded);
  }

  get #refusal(): unknown {
    return this.#ipv4.error ?? this.#ipv6.error;
  }

  /** The networks that need rules, and those whose rules could not be removed. */
  get #affectedNetworks(): readonly NamedNetwork[] {
    return this.#refusal === null ? this.#networks : distinct([...this.#earlierNetworks, ...this.#networks]);
  }

  /** Whether no network uses the tables, and they have been removed. */
  get #isIdle(): boolean {
    return this.#senders?.networks.length === 0 && this.#networks.length === 0;
  }

  async #restore(): Promise<void> {
    const saved = await this.#file.read();
    this.#log.restore(saved?.history ?? null, Date.now());
    if (saved !== null) this.#tracker.restore(saved.bridges);
  }

  async #write(): Promise<void> {
    await this.#restored;
    if (this.#options.snapshot() === null) return;
    if (await this.#hasUnknownBridges())
      throw new HostError('Docker has not listed its networks. Start or restart it.');
    const before = this.#senders;
    const senders = await this.#readSenders();
    if (performance.now() >= this.#collectAtMs || !isDeepStrictEqual(senders, before)) {
      // Collect the recorded attempts first, because a write may replace the table. But the rules for a new bridge must
      // not wait.
      const isUrgent = before !== null && addsOnlyBridges(before, senders);
      if (!isUrgent) await this.#collect(senders);
      await Promise.all([this.#ipv4.set(ipv4Tables(senders)), this.#ipv6.set(ipv6Tables(senders))]);
      if (isUrgent) await this.#collect(senders);
      this.#earlierNetworks = distinct([
        ...(this.#refusal === null ? [] : this.#earlierNetworks),
        ...senders.networks,
      ]);
      this.#senders = senders;
      this.#collectAtMs = performance.now() + COLLECT_MS;
      this.#saver.wake();
    }
    if (!this.#isIdle) this.#writer.wake(this.#collectAtMs - performance.now());
  }

  /** Whether the kernel restricts bridges that an earlier agent could not save. A write would remove their rules. */
  async #hasUnknownBridges(): Promise<boolean> {
    const { engine } = this.#options;
    if (this.#senders !== null || engine.state !== null || this.#networks.length === 0) return false;
    const inKernel = (await this.#ipv4.inspect()).interfaces('tsf-bridges');
    const known = new Set(this.#tracker.bridges.map(({ device }) => device));
    return [...inKernel].some((device) => !isNetworkBridge(device) && !known.has(device));
  }

  async #readSenders(): Promise<Senders> {
    const { engine, snapshot, readEnvironment } = this.#options;
    const networks = this.#networks;
    const { hostAddresses, ...environment } =
      networks.length === 0 ? EMPTY_ENVIRONMENT : await readEnvironment();
    const clusterNetworks = containerNetworks(snapshot());
    const allBridges = engine.state?.networks.filter(({ device }) => device !== null) ?? [];
    return {
      networks,
      named: clusterNetworks.named.filter(({ id }) => networks.some((network) => network.id === id)),
      bridges: confinedBridges(this.#tracker.bridges, networks),
      environment,
      containers: engine.state && identitiesByAddress(engine.containers),
      bridgeSubnets: allBridges.flatMap(({ subnets }) => subnets),
      clusterNetworks,
      hostAddresses,
    };
  }

  /** Moves the kernel's records into the log. Never rejects. */
  async #collect(senders: Senders): Promise<void> {
    const attempts = senders.networks.length === 0 ? [] : await this.#sets.take();
    this.#log.add(attempts, senders, Date.now());
  }

  async #save(): Promise<void> {
    const { bootFilters } = this.#options;
    const senders = this.#senders;
    if (senders === null) return;
    try {
      const forIpv6 = this.#ipv6.error === null ? ipv6Tables(senders) : [];
      if (this.#ipv4.error === null) await bootFilters?.sync('egress', [...ipv4Tables(senders), ...forIpv6]);
    } finally {
      await this.#saveFile(senders);
    }
  }

  async #saveFile({ networks, bridges }: Senders): Promise<void> {
    if (networks.length === 0) return await this.#file.update(null);
    if (!this.#log.isRestored) await this.#restore();
    await this.#file.update({
      formatVersion: 1,
      bridges: bridges.map(({ network: _, ...bridge }) => bridge),
      history: this.#log.history,
    });
  }
}

/** Each network once, in its last version. */
function distinct(networks: readonly NamedNetwork[]): readonly NamedNetwork[] {
  return [...new Map(networks.map((network) => [network.id, network])).values()];
}

/** Whether there is a new bridge, and the table can take it without being replaced. */
function addsOnlyBridges(before: Senders, after: Senders): boolean {
  const known = new Set(before.bridges.map(({ device }) => device));
  const hasSameSets = isDeepStrictEqual(
    environmentSets(before.environment),
    environmentSets(after.environment),
  );
  return hasSameSets && after.bridges.some(({ device }) => !known.has(device));
}
