/**
 * Recreates the Docker network `tsflannel` after a prune. A marker file says that this host has had the network.
 *
 * "docker network rm" is how users free the subnet for docker0, and Docker does not start if the network returns meanwhile.
 * So a removal that the agent observes clears the marker, unless Docker then announces a prune.
 */
import { existsSync } from 'node:fs';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import { BootFilters } from '../../dataplane/firewall/standby/boot-filters.ts';
import { containerMtu } from '../../dataplane/mtu.ts';
import { untilAborted } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { systemReason } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import { cidrsOverlap } from '../../lib/net/cidr.ts';
import type { EngineClient } from '../../runtime/engine/engine-client.ts';
import type { EngineEvent } from '../../runtime/engine/engine-event.ts';
import { DEFAULT_SOCKET } from '../../runtime/engine/engine-socket.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';
import { NETWORK_DEVICE, NETWORK_NAME } from '../../runtime/names.ts';
import { Backoff, PAUSE_MS_MIN } from '../../runtime/networks/backoff.ts';
import { isManagedNetwork, type NetworkSpec, planNetwork } from '../../runtime/networks/managed-network.ts';
import { setMarker } from '../../runtime/networks/network-marker.ts';
import { placementProblem } from '../../runtime/networks/problems.ts';
import { readConfiguredBip } from '../../runtime/startup/configured-bip.ts';
import type { DockerUnit } from '../../runtime/startup/docker-unit.ts';

export interface ManagedNetworkKeeperOptions {
  readonly engine: Pick<EngineWatcher, 'state' | 'client' | 'runtime' | 'refresh'>;
  /** The settings of the network; null while this host has no lease, or no firewall rules for it. */
  readonly spec: () => NetworkSpec | null;
  readonly unit: () => DockerUnit;
  readonly markerPath: string;
  readonly log: Log;
}

/**
 * The longest time between the network's removal and the prune event, which Docker sends after it has removed all
 * unused networks.
 */
const PRUNE_MS_MAX = 30_000;

/** The settings that `docker-opts --apply` would read from subnet.env. */
export function managedNetworkSpec(
  { ready, snapshot, host }: DataPlane,
  ipMasq: boolean,
): NetworkSpec | null {
  if (!ready || snapshot === null || snapshot.own === null || host === null) return null;
  return {
    subnets: subnetsOf(snapshot.own),
    mtu: containerMtu(snapshot, host.mtu),
    masquerade: !ipMasq,
  };
}

export class ManagedNetworkKeeper implements AsyncDisposable {
  readonly #options: ManagedNetworkKeeperOptions;
  readonly #worker: Worker;
  readonly #backoff = new Backoff();
  /**
   * The Docker connection on which the network was last seen; reset after a prune. If the network vanishes during this
   * connection, the agent has observed its removal.
   */
  #seenOn: EngineClient | null = null;
  #removedAtMs = Number.NEGATIVE_INFINITY;
  #isPruned = false;
  #isMissing = false;

  constructor(options: ManagedNetworkKeeperOptions) {
    this.#options = options;
    this.#worker = new Worker({
      run: (signal) => this.#keep(signal),
      onError: (err) =>
        options.log.error('networks-not-updated', 'Cannot update the Docker networks.', { err }),
    });
  }

  get problem(): Problem | null {
    return this.#isMissing ? this.#backoff.problem(NETWORK_NAME, performance.now()) : null;
  }

  /** Schedules a check. Call it when Docker's state has changed. */
  wake(): void {
    this.#worker.wake();
  }

  noteEvent({ type, action, name }: EngineEvent): void {
    const { engine, markerPath } = this.#options;
    const nowMs = performance.now();
    if (type === 'network' && name === NETWORK_NAME) {
      if (action === 'create') this.#isPruned = false;
      // Count the event as seeing the network, which may be removed before the agent has ever listed it.
      if (action === 'destroy' && existsSync(markerPath)) this.#seenOn = engine.client;
      this.#removedAtMs = action === 'destroy' ? nowMs : Number.NEGATIVE_INFINITY;
    } else if (action === 'prune') {
      // Every prune event resets the removal time: "docker system prune" prunes containers before networks, so a
      // network that was removed before the container prune was not pruned.
      this.#isPruned ||= type === 'network' && nowMs - this.#removedAtMs < PRUNE_MS_MAX;
      this.#removedAtMs = Number.NEGATIVE_INFINITY;
      this.wake();
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  async #keep(signal: AbortSignal): Promise<void> {
    const { engine } = this.#options;
    this.#isMissing = await this.#isWantedAndMissing();
    if (!this.#isMissing) return;
    if (this.#backoff.isDue(performance.now())) {
      await untilAborted(engine.refresh(), signal);
      if (!signal.aborted) await untilAborted(this.#restore(), signal);
      await untilAborted(engine.refresh(), signal);
    }
    // Poll, because no event tells of the end of a backoff, of a new lease, or of a marker that the user has deleted.
    this.#worker.wake(PAUSE_MS_MIN);
  }

  /** Whether the network should exist but does not. Also updates the marker from what Docker shows. */
  async #isWantedAndMissing(): Promise<boolean> {
    const { engine, markerPath } = this.#options;
    const { state, client, runtime } = engine;
    if (state === null || client === null || placementProblem(state, NETWORK_NAME) !== null) return false;
    if (state.networks.some(isManagedNetwork)) {
      this.#seenOn = client;
      await setMarker('managed', markerPath, true);
      return false;
    }
    if (state.unreadable.some(({ name }) => name === NETWORK_NAME)) return false;
    if (this.#seenOn === client && runtime.announcesPrune) {
      const isPruned = this.#isPruned;
      await setMarker('managed', markerPath, isPruned);
      if (isPruned) this.#seenOn = null;
    }
    return existsSync(markerPath);
  }

  async #restore(): Promise<void> {
    const { engine, markerPath, log } = this.#options;
    const { state, client, runtime } = engine;
    const spec = this.#options.spec();
    if (state === null || client === null || spec === null || state.networks.some(isManagedNetwork)) return;
    const plan = planNetwork(state.networks, client.apiMinor, spec, runtime);
    const unit = this.#options.unit();
    try {
      if (plan.kind === 'docker0' || (runtime.name === 'Docker' && (await givesLeaseToDocker0(unit, spec))))
        return await setMarker('managed', markerPath, false);
      if (plan.kind === 'refuse') return this.#fail(plan.refusal.text.replace(/\.$/, ''));
      if (plan.kind === 'keep') return;
      await runtime.createNetwork(client, plan.request);
      log.info(
        'network-created',
        `Created Docker network ${NETWORK_NAME} with the addresses ${spec.subnets.join(' and ')}.`,
      );
      this.#backoff.record('create', null, performance.now());
      if (plan.isOpen && client.socketPath === DEFAULT_SOCKET)
        await new BootFilters(unit.root).sync('ingress', [NETWORK_DEVICE]);
    } catch (error) {
      this.#fail(systemReason(error));
    }
  }

  #fail(reason: string): void {
    const failed = problem('network-not-restored', {
      name: NETWORK_NAME,
      reason,
      marker: this.#options.markerPath,
    });
    if (failed.text !== this.problem?.text) this.#options.log.warn('network-change-failed', failed.text);
    this.#backoff.record('create', failed, performance.now());
  }
}

/** Whether docker0 gets this host's subnet at Docker's next start. */
async function givesLeaseToDocker0(unit: DockerUnit, { subnets }: NetworkSpec): Promise<boolean> {
  const bip = await readConfiguredBip(unit);
  const isConfigured = bip !== null && subnets.some((subnet) => cidrsOverlap(subnet, bip.subnet));
  return isConfigured || (await unit.readDropIn()) !== undefined;
}
