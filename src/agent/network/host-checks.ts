/**
 * Finds what harms the network on this host: exhausted limits, other programs that undo the agent's changes, and
 * a NIC that corrupts the checksums of tunnelled packets. The last two are checked once the data plane is ready.
 */

import type { ClosedPorts } from '../../api/problems/closed-ports.ts';
import type { Problem } from '../../api/status.ts';
import { subnetOf } from '../../cluster/state/leases/lease.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import type { InterfaceWatcher } from '../../dataplane/interface/interface-watcher.ts';
import { answersSyn, ChecksumWatch, type TunnelPath } from '../../dataplane/tunnels/checksum-offload.ts';
import { tunnelOf } from '../../dataplane/tunnels/tunnel-of.ts';
import { type HostNeeds, hostNeeds } from '../../diagnose/host/host-needs.ts';
import { LimitsWatch } from '../../diagnose/host/limits-watch.ts';
import type { FirewallReader } from '../../diagnose/host/read-closed-ports.ts';
import { HostSettingsWatch } from '../../diagnose/host/settings-watch.ts';
import type { Log } from '../../lib/logging/log.ts';
import { cidrBase, cidrFamily } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import type { RuleChanges } from '../../linux/firewall/ruleset-watch.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import type { System } from '../../linux/system.ts';

export interface HostChecksOptions {
  readonly system: System;
  readonly dataPlane: DataPlane;
  readonly watcher: Pick<InterfaceWatcher, 'interfaces'>;
  readonly firewallReader: FirewallReader;
  readonly ruleChanges: Pick<RuleChanges, 'onChange'>;
  /** The port on which the agents talk to each other. */
  readonly port: number;
  /** The hosts that are expected to join. Left out on a Kubernetes node. */
  readonly readInitPeers?: (() => Promise<readonly Ip[]>) | undefined;
  readonly log: Log;
}

/**
 * The minimum time between two updates of the list of tunnels whose checksums are checked. `check` is called after
 * every data plane pass, far more often than the tunnels change.
 */
const SPACING_MS = 1_000;

export class HostChecks {
  readonly #options: HostChecksOptions;
  readonly #hostSettings: HostSettingsWatch;
  readonly #limits: LimitsWatch;
  readonly #ethtool: Disposable;
  readonly #checksums: ChecksumWatch;
  readonly #unsubscribe: () => void;
  #checkedAtMs = Number.NEGATIVE_INFINITY;

  constructor(options: HostChecksOptions) {
    const { system, firewallReader, ruleChanges, log } = options;
    const ethtool = system.openEthtool();
    this.#options = options;
    this.#ethtool = ethtool;
    this.#hostSettings = new HostSettingsWatch({
      needs: () => this.#needs(),
      firewall: firewallReader,
      files: new HostFiles(system.root),
      log,
    });
    this.#unsubscribe = ruleChanges.onChange(() => this.#hostSettings.noteRuleChange());
    this.#limits = new LimitsWatch(system);
    this.#checksums = new ChecksumWatch({
      offload: ethtool,
      answersSyn: (from, to, signal) => answersSyn(system, from, to, signal),
      log,
    });
  }

  get problems(): readonly Problem[] {
    return [...this.#limits.problems, ...this.#hostSettings.problems, ...this.#checksums.problems];
  }

  /** Checks the host's settings again. To be called after each pass of a data plane that is ready. */
  check(): void {
    this.#hostSettings.start();
    const nowMs = performance.now();
    if (nowMs - this.#checkedAtMs < SPACING_MS) return;
    this.#checkedAtMs = nowMs;
    this.#checksums.setTunnels(this.#tunnels());
  }

  recheck(): Promise<boolean> {
    return this.#hostSettings.recheck();
  }

  readClosedPorts(): Promise<readonly ClosedPorts[]> {
    return this.#hostSettings.readClosedPorts();
  }

  async close(): Promise<void> {
    this.#unsubscribe();
    await this.#limits.close();
    await this.#hostSettings.close();
    await this.#checksums.close();
    this.#ethtool[Symbol.dispose]();
  }

  async #needs(): Promise<HostNeeds | null> {
    const { dataPlane, watcher, port, readInitPeers } = this.#options;
    const initPeers = (await readInitPeers?.()) ?? [];
    const { host, snapshot, devices, problems } = dataPlane;
    const { interfaces } = watcher;
    const peerIfaces = host === null ? [] : this.#peerIfaces(host.iface);
    return hostNeeds({ snapshot, host, port, initPeers, devices, interfaces, peerIfaces, problems });
  }

  #peerIfaces(uplink: string): readonly string[] {
    const { snapshot, paths } = this.#options.dataPlane;
    const tunnel = snapshot && tunnelOf(snapshot.config);
    return [...paths.current]
      .filter(([subnet, { kind }]) => kind !== null && cidrFamily(subnet) === 4)
      .map(([, { kind }]) => (kind === 'direct' || tunnel === null ? uplink : tunnel.device(4)));
  }

  /**
   * The VXLAN tunnels that are in use and answer probes. Each is tested with the base address of the peer's subnet,
   * because packets to that address take the same path as packets to the peer's containers.
   */
  #tunnels(): readonly TunnelPath[] {
    const { snapshot, paths, devices } = this.#options.dataPlane;
    if (snapshot === null || snapshot.own === null) return [];
    const { own } = snapshot;
    return devices.flatMap(({ name: device, local }) => {
      const from = subnetOf(own, ipFamily(local));
      if (from === null) return [];
      const tunnels: TunnelPath[] = [];
      const base = cidrBase(from);
      for (const [subnet, { state }] of paths.current)
        if (state === 'vxlan' && cidrFamily(subnet) === cidrFamily(from))
          tunnels.push({ device, from: base, to: cidrBase(subnet) });
      return tunnels;
    });
  }
}
