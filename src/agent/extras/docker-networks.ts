/**
 * Keeps a Docker network on this host for each named network, and tells the cluster when a removed one is gone.
 * src/runtime/networks/network-plan.ts decides what to change.
 *
 * A stopped Docker keeps its networks, and cannot be told from one that was never installed. So a marker file exists
 * for as long as Docker may have networks of this cluster. Without a running Docker, a removal is confirmed only if the
 * marker file is absent.
 */

import { EventEmitter, once } from 'node:events';
import { existsSync } from 'node:fs';
import type { LocalNetworkState, NetworkContainer } from '../../api/networks.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { isRemoved } from '../../cluster/state/networks/named-network.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import { admitsSlice } from '../../dataplane/firewall/rules/foreign/docker-needs.ts';
import { deadline, untilAborted } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { systemReason } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';
import { Backoff, PAUSE_MS_MIN } from '../../runtime/networks/backoff.ts';
import { type NetworkDriver, networkDriver } from '../../runtime/networks/network-driver.ts';
import { setMarker } from '../../runtime/networks/network-marker.ts';
import {
  containersOn,
  type DockerContents,
  managedNetworks,
  type NetworkPlan,
  type NetworkStep,
  namedIdOf,
  planNetworks,
  type WantedNetwork,
} from '../../runtime/networks/network-plan.ts';
import { placementProblem } from '../../runtime/networks/problems.ts';

export interface DockerNetworksOptions {
  readonly nodeId: NodeId;
  readonly clusterId: string;
  readonly engine: Pick<
    EngineWatcher,
    'state' | 'containers' | 'client' | 'failure' | 'isCurrent' | 'refresh'
  >;
  /** The named networks of the cluster; null while they are not known. */
  readonly wanted: () => readonly WantedNetwork[] | null;
  readonly replica: () => Pick<Replica, 'state' | 'propose'> | null;
  readonly markerPath: string;
  readonly log: Log;
}

/** The state of one named network on this host. */
export interface LocalNetwork {
  readonly state: LocalNetworkState;
  readonly reason: string | null;
  /** The containers on the network; null if Docker may have some, but cannot be queried. */
  readonly containers: readonly NetworkContainer[] | null;
}

/** How long a query waits for Docker before it reports the containers as unknown. */
export const DOCKER_TIMEOUT_MS = 3_000;
/** How much of that time a query waits for a change to its network that is under way. */
const CHANGE_WAIT_MS = 1_000;
/** The pause between two rounds of changes. */
const ROUND_PAUSE_MS = 100;
const PROPOSAL_TIMEOUT_MS = 10_000;

/**
 * The cluster's named networks, each with its slice and MTU on this host, or else `pending` or `impossible`. Null
 * while the networks are not known.
 */
export function wantedNetworks({
  snapshot,
  networks,
  dockerBridges,
}: DataPlane): readonly WantedNetwork[] | null {
  if (snapshot === null) return null;
  const placed = new Map(networks.list.map((one) => [one.network.id, one]));
  return (snapshot.networks?.list ?? []).map((network) => {
    const here = placed.get(network.id);
    if (here?.state === 'isolated' && here.slice !== null) {
      const { slice, mtu } = here;
      return { network, settings: { slice, mtu }, isAdmitted: admitsSlice(dockerBridges, slice) };
    }
    // A missing slice (this host's part of the network's range) is final only if the host has a lease.
    const isImpossible =
      here?.state === 'conflict' ||
      here?.state === 'closed' ||
      (here?.state === 'no-slice' && snapshot.own !== null);
    return { network, settings: isImpossible ? 'impossible' : 'pending' };
  });
}

export class DockerNetworks implements AsyncDisposable {
  readonly #options: DockerNetworksOptions;
  readonly #reconciler: Worker;
  /**
   * Confirms removals to the cluster. It is a separate worker, so that Docker's networks are repaired while a proposal
   * waits for a quorum.
   */
  readonly #confirmer: Worker;
  /** The backoff that paces the changes to each network, by `backoffKey`. */
  readonly #backoffs = new Map<string, Backoff>();
  /** The removed networks that Docker no longer has. Updated only while no network is being created. */
  #gone: readonly string[] = [];
  readonly #events = new EventEmitter<{ reconciled: [] }>().setMaxListeners(0);

  constructor(options: DockerNetworksOptions) {
    const { log } = options;
    this.#options = options;
    this.#reconciler = new Worker({
      run: (signal) => this.#reconcile(signal).finally(() => this.#events.emit('reconciled')),
      onError: (err) => log.error('networks-not-updated', 'Cannot update the Docker networks.', { err }),
    });
    this.#confirmer = new Worker({
      run: (signal) => this.#confirmRemovals(signal),
      onError: (err) =>
        log.warn('network-removal-unconfirmed', 'Cannot confirm the removal of a network yet.', { err }),
    });
  }

  get problems(): readonly Problem[] {
    return this.#plans().flatMap((plan) => this.#problemsOf(plan));
  }

  /** The state of each named network, by id. */
  get states(): ReadonlyMap<string, LocalNetworkState> {
    return new Map(this.#plans().map((plan) => [plan.id, this.#stateOf(plan)]));
  }

  /** Reads all networks that Docker has, foreign ones too; none while it is not running. */
  async readExisting(): Promise<readonly EngineNetwork[]> {
    await this.#refresh();
    return this.#options.engine.state?.networks ?? [];
  }

  /** Schedules a reconciliation. Call it when the named networks, their isolation or Docker's state have changed. */
  wake(): void {
    this.#reconciler.wake();
    if (this.#gone.length > 0) this.#confirmer.wake();
  }

  /**
   * The state of a network, after reading Docker's containers again. Undefined if this host does not know the network.
   * Waits briefly for a creation or removal, so that a command which polls for its end causes few reads.
   */
  async inspect(id: string): Promise<LocalNetwork | undefined> {
    const { engine, clusterId } = this.#options;
    if (!this.states.has(id)) return undefined;
    const signal = deadline(DOCKER_TIMEOUT_MS);
    await this.#awaitChange(id);
    const isFresh = await this.#refresh(signal);
    const plans = this.#plans();
    const plan = plans.find((one) => one.id === id);
    if (plan === undefined) return undefined;
    const state = this.#stateOf(plan);
    // A network without a problem of its own may be blocked by an older network with the same name.
    const related = [plan, ...plans.filter(({ name }) => name === plan.name)];
    const [cause] = state === 'ready' ? [] : related.flatMap((one) => this.#problemsOf(one));
    const misplaced =
      state === 'failed' && engine.state !== null ? placementProblem(engine.state, plan.name) : null;
    const reason =
      (misplaced ?? cause)?.text ??
      (engine.failure === null ? null : `Cannot query Docker: ${engine.failure}.`);
    const docker = isFresh ? this.#docker() : null;
    if (docker === null) return { state, reason, containers: this.#hasMarker() ? null : [] };
    const existing = managedNetworks(clusterId, docker.networks).find((one) => namedIdOf(one) === id);
    return { state, reason, containers: existing === undefined ? [] : containersOn(existing, docker) };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#reconciler.close(), this.#confirmer.close()]);
  }

  /** Docker's networks and containers; null while they cannot be read. */
  #docker(): DockerContents | null {
    const { state, containers, failure } = this.#options.engine;
    return state === null || failure !== null ? null : { ...state, containers };
  }

  /** Reads Docker's state again. Resolves to false if that takes too long. */
  async #refresh(signal: AbortSignal = deadline(DOCKER_TIMEOUT_MS)): Promise<boolean> {
    const read = this.#options.engine.refresh().then(() => true);
    return (await untilAborted(read, signal)) ?? false;
  }

  async #awaitChange(id: string): Promise<void> {
    const isChanging = (plan: NetworkPlan): boolean =>
      plan.id === id &&
      ['pending', 'removing'].includes(this.#stateOf(plan)) &&
      this.#problemsOf(plan).length === 0;
    const signal = deadline(CHANGE_WAIT_MS);
    while (!signal.aborted && this.#plans().some(isChanging))
      await once(this.#events, 'reconciled', { signal }).catch(() => undefined);
  }

  #hasMarker(): boolean {
    return existsSync(this.#options.markerPath);
  }

  #plans(): readonly NetworkPlan[] {
    const { clusterId, markerPath } = this.#options;
    const wanted = this.#options.wanted();
    if (wanted === null) return [];
    const docker = this.#docker();
    if (docker !== null) return planNetworks(clusterId, wanted, docker);
    return wanted.map(({ network, settings }): NetworkPlan => {
      const { id, name } = network;
      if (!isRemoved(network))
        return { id, name, state: settings === 'impossible' ? 'failed' : 'pending', problems: [] };
      if (!this.#hasMarker()) return { id, name, state: 'removed', problems: [] };
      const problems = [problem('network-removal-needs-docker', { name, marker: markerPath })];
      return { id, name, state: 'removing', problems };
    });
  }

  #stateOf(plan: NetworkPlan): LocalNetworkState {
    const { engine } = this.#options;
    const { state } = plan;
    if (state !== 'pending') return state;
    if (engine.state === null && engine.failure === null && engine.isCurrent) return 'no-docker';
    return this.#failureOf(plan) !== null || engine.failure !== null ? 'failed' : 'pending';
  }

  #problemsOf(plan: NetworkPlan): readonly Problem[] {
    const failure = this.#failureOf(plan);
    return failure === null ? plan.problems : [...plan.problems, failure];
  }

  /** Why the next step of a plan has to wait; null if it does not. */
  #failureOf(plan: NetworkPlan): Problem | null {
    if (plan.step === undefined) return null;
    return this.#backoffs.get(backoffKey(plan))?.problem(plan.name, performance.now()) ?? null;
  }

  async #reconcile(signal: AbortSignal): Promise<void> {
    const { engine, clusterId, markerPath, wanted } = this.#options;
    if (this.#duePlans().length > 0) {
      // The watcher's state may be a second old, and a container may have been created since.
      await untilAborted(engine.refresh(), signal);
      await this.#applyDuePlans(signal);
      await untilAborted(engine.refresh(), signal);
    }
    if (signal.aborted) return;
    const plans = this.#plans();
    for (const [key, backoff] of this.#backoffs)
      if (backoff.isCalm(performance.now())) this.#backoffs.delete(key);
    this.#gone = plans.filter(({ state }) => state === 'removed').map(({ id }) => id);
    if (this.#gone.length > 0) this.#confirmer.wake();
    if (this.#duePlans().length > 0) this.#reconciler.wake(ROUND_PAUSE_MS);
    // Poll, because no event signals that a retry pause has ended, that Docker responds again, or that the user has
    // deleted the marker file.
    const isUnreadable = engine.failure !== null;
    if (plans.some(({ state, step }) => isUnreadable || step !== undefined || state === 'removing'))
      this.#reconciler.wake(PAUSE_MS_MIN);
    const docker = this.#docker();
    if (docker === null) return;
    if (managedNetworks(clusterId, docker.networks).length > 0) await setMarker('named', markerPath, true);
    // Keep the marker while any network is wanted: Docker may have created it, and stopped before it was listed.
    else if (wanted()?.every(({ network }) => isRemoved(network)))
      await setMarker('named', markerPath, false);
  }

  #duePlans(): readonly NetworkPlan[] {
    const nowMs = performance.now();
    return this.#plans().filter(
      (plan) => plan.step !== undefined && (this.#backoffs.get(backoffKey(plan))?.isDue(nowMs) ?? true),
    );
  }

  async #applyDuePlans(signal: AbortSignal): Promise<void> {
    const { client, state } = this.#options.engine;
    if (client === null || state === null) return;
    const driver = networkDriver(client, state);
    const plans = this.#duePlans();
    const creations = plans.filter(({ step }) => step?.action === 'create');
    // One removal at a time: each needs a fresh list of containers, and an outdated network is recreated before the next goes.
    for (const plan of creations.length > 0 ? creations : plans.slice(0, 1))
      if (plan.step !== undefined && !signal.aborted)
        await untilAborted(this.#apply(driver, plan, plan.step), signal);
  }

  async #apply(driver: NetworkDriver, plan: NetworkPlan, step: NetworkStep): Promise<void> {
    const { log, markerPath } = this.#options;
    const { id, name } = plan;
    let failed: Problem | null = null;
    try {
      if (step.action === 'create') {
        await setMarker('named', markerPath, true);
        await driver.create(step.spec);
        log.info('network-created', `Created Docker network ${name} with the addresses ${step.spec.slice}.`, {
          id,
        });
      } else {
        await driver.remove(step.existing);
        log.info('network-removed', `Removed Docker network ${name}.`, { id });
      }
    } catch (error) {
      failed = problem('network-change-failed', {
        name,
        action: step.action,
        reason: systemReason(error),
      });
      if (failed.text !== this.#failureOf(plan)?.text) log.warn('network-change-failed', failed.text, { id });
    }
    const backoff = this.#backoffs.get(backoffKey(plan)) ?? new Backoff();
    backoff.record(step.action, failed, performance.now());
    this.#backoffs.set(backoffKey(plan), backoff);
  }

  async #confirmRemovals(signal: AbortSignal): Promise<void> {
    const { nodeId } = this.#options;
    const replica = this.#options.replica();
    for (const { id, removingOn } of replica?.state?.networks ?? [])
      if (this.#gone.includes(id) && removingOn.includes(nodeId))
        await replica?.propose(
          { kind: 'network-confirm-removal', id, nodeId },
          deadline(PROPOSAL_TIMEOUT_MS, signal),
        );
  }
}

/**
 * The key of a plan's backoff. A removal has its own, so that it does not wait for the pauses between the network's
 * earlier repairs.
 */
function backoffKey({ id, state }: NetworkPlan): string {
  return state === 'removing' ? `${id} removal` : id;
}
