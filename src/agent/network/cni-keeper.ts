/**
 * Keeps the CNI configuration file in line with the lease, on a host that is set up for that. The data plane then
 * masquerades pod traffic, because the CNI plugin writes its rules only once for each pod. On other hosts, this module
 * only checks the CNI files that the user has created from tsflannel's output.
 */

import { dirname } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { AgentOptions } from '../../config/agent-options.ts';
import { networksOf } from '../../config/network-config.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import { containerMtu } from '../../dataplane/mtu.ts';
import { Worker } from '../../lib/async/worker.ts';
import { systemReason } from '../../lib/errors.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { bridgeOfCni, type CniLease, type CniNetwork, defaultNetwork } from '../../runtime/cni/config.ts';
import {
  existingNetwork,
  keptMtu,
  withChainedPlugins,
  withEditsOf,
} from '../../runtime/cni/existing-network.ts';
import {
  isOwnCniFile,
  readCniFile,
  readCniFolder,
  readNamesInUse,
  readUsualCniFolders,
} from '../../runtime/cni/host-files.ts';
import {
  type CniSettings,
  markNetworkReady,
  removeKeptFile,
  withdrawKeptFile,
  writeKeptFile,
} from '../../runtime/cni/kept-file.ts';
import { outdatedProblems, shadowProblems } from '../../runtime/cni/problems.ts';
import type { CniUse } from '../../runtime/networks/bridge-problems.ts';

export interface CniKeeperOptions {
  readonly root: string;
  readonly agent: Pick<AgentOptions, 'ipMasq' | 'iptablesResyncMs'>;
  readonly dataPlane: DataPlane;
  /** Reads the settings of the configuration to keep; null if there is none. */
  readonly readSettings: () => Promise<CniSettings | null>;
  /** Called when `isReady` changes. */
  readonly onChange: () => void;
  readonly log: Log;
}

/** What the file should hold. It stays `unchanged` while the agent starts, so that the runtime notices no restart. */
type Goal = CniLease | 'withdrawn' | 'unchanged';

export class CniKeeper {
  readonly #options: CniKeeperOptions;
  readonly #worker: Worker;
  #settings: CniSettings | null = null;
  #lastGoal: Goal = 'unchanged';
  /** The network of the configuration that the runtime has; null if the runtime has none. */
  #published: CniNetwork | null = null;
  #isReady = false;

  constructor(options: CniKeeperOptions) {
    this.#options = options;
    this.#worker = new Worker({
      run: () => this.#keep(),
      onError: reportTo(options.log, 'cni-config-failed', 'Cannot keep the CNI configuration.'),
    });
  }

  /** Whether the CNI file that the agent maintains (the "kept" configuration) is written, so that pods can start. */
  get isPublished(): boolean {
    return this.#published !== null;
  }

  /** The bridge of the kept configuration; null unless that is published. */
  get bridge(): string | null {
    return this.#published && bridgeOfCni(this.#published);
  }

  /** Whether new pods get the kept configuration: it is up to date, and no other sorts first. Reads the folder. */
  get isInUse(): boolean {
    const obstacles = ['cni-config-failed', 'cni-config-shadowed'];
    return this.isPublished && !this.problems.some(({ code }) => obstacles.includes(code));
  }

  /**
   * Whether the agent has done its part for the runtime to start pods. False until the settings are read, and while the
   * kept configuration is not published.
   */
  get isReady(): boolean {
    return this.#isReady;
  }

  /** The programs that the runtime needs for the kept configuration. */
  get plugins(): readonly string[] {
    const { chained } = this.#published ?? defaultNetwork();
    return ['bridge', 'host-local', ...chained.map(({ type }) => type)];
  }

  get use(): CniUse {
    if (this.#settings !== null) return 'kept';
    return readUsualCniFolders(this.#options.root).some(isOwnCniFile) ? 'printed' : 'none';
  }

  get problems(): readonly Problem[] {
    const { root, agent } = this.#options;
    const { error } = this.#worker;
    const path = this.#settings?.path ?? null;
    if (error !== null) return [problem('cni-config-failed', { path, reason: systemReason(error) })];
    if (path !== null) return shadowProblems(readCniFolder(root, dirname(path)), path);
    const lease = this.#lease(!agent.ipMasq);
    if (lease === null) return [];
    const files = readUsualCniFolders(root);
    return files
      .filter(isOwnCniFile)
      .flatMap((copy) => [...outdatedProblems(copy, lease), ...shadowProblems(files, copy.path)]);
  }

  /** Schedules an update if the file should change. Call it after each pass of the data plane. */
  check(): void {
    if (!isDeepStrictEqual(this.#goal(), this.#lastGoal)) this.#worker.wake();
  }

  /** Reads the settings again, and updates the file if it differs. */
  flush(): Promise<void> {
    return this.#worker.finish();
  }

  /** Stops updating the file, and leaves it in place. */
  close(): Promise<void> {
    return this.#worker.close();
  }

  async #keep(): Promise<void> {
    const { root, agent } = this.#options;
    await this.#readSettings();
    const settings = this.#settings;
    const goal = this.#goal();
    this.#lastGoal = goal;
    if (settings === null) return this.#setPublished(null);
    if (goal === 'withdrawn') {
      await withdrawKeptFile(root, settings);
      this.#setPublished(null);
    } else if (goal !== 'unchanged') await this.#publish(settings, goal);
    this.#worker.wake(agent.iptablesResyncMs);
  }

  async #readSettings(): Promise<void> {
    const { root, dataPlane, readSettings } = this.#options;
    const previous = this.#settings;
    this.#settings = await readSettings().catch((error: unknown) => {
      // Turn masquerading on if the settings cannot be read, so that running pods are not cut off.
      if (this.use !== 'none') dataPlane.setPodMasquerade(true);
      throw error;
    });
    dataPlane.setPodMasquerade(this.#settings !== null && !this.#settings.isRouted);
    if (previous !== null && this.#settings === null) await removeKeptFile(root, previous);
  }

  async #publish(settings: CniSettings, lease: CniLease): Promise<void> {
    const { root, log } = this.#options;
    const { path, replaced } = settings;
    const continued =
      settings.network ??
      this.#published ??
      existingNetwork(
        readCniFolder(root, dirname(path)).concat(replaced ?? []),
        lease.subnets,
        readNamesInUse(root, lease.subnets),
      ) ??
      defaultNetwork(settings.defaultName);
    const file = readCniFile(root, path);
    const network = withEditsOf(replaced, withChainedPlugins(continued, file), file);
    const mtu = keptMtu(lease.mtu, replaced);
    // After a boot, no pod starts until this file is back. Its packets for other hosts would follow the default route.
    const wanted = { ...lease, mtu, requiredFile: await markNetworkReady(root, settings) };
    if (await writeKeptFile(root, settings, wanted, network))
      log.info('cni-config-written', `Wrote ${path}.`, { network: network.name, mtu });
    this.#setPublished(network);
  }

  #setPublished(network: CniNetwork | null): void {
    const wasReady = this.#isReady;
    this.#published = network;
    this.#isReady = network !== null || this.#settings === null;
    if (this.#isReady !== wasReady) this.#options.onChange();
  }

  #goal(): Goal {
    const { snapshot, ready, firewallConfig } = this.#options.dataPlane;
    // Without a lease, withdraw the configuration, because another host may get the subnet.
    if (snapshot?.own === null) return 'withdrawn';
    if (!ready) return 'unchanged';
    if (this.#settings?.isRouted) return this.#lease(false) ?? 'unchanged';
    // With the backend alloc the agent has no firewall rules, so the plugin masquerades.
    const hasFirewall = firewallConfig !== null;
    if (hasFirewall && !firewallConfig.masqueradesPods) return 'unchanged';
    return this.#lease(!hasFirewall) ?? 'unchanged';
  }

  /** The values of the configuration that follow the lease; null while this host has no lease or no interface. */
  #lease(ipMasq: boolean): CniLease | null {
    const { snapshot, host, iptablesLacks } = this.#options.dataPlane;
    if (snapshot === null || snapshot.own === null || host === null) return null;
    return {
      subnets: subnetsOf(snapshot.own),
      networks: networksOf(snapshot.config),
      mtu: containerMtu(snapshot, host.mtu),
      ipMasq,
      needsNftables: iptablesLacks === 'modules',
    };
  }
}
