/** Follows a container runtime over one client until the runtime stops, and reads its state again after events. */
import { stat } from 'node:fs/promises';
import { isDeepStrictEqual } from 'node:util';
import { SERVICE_LABEL } from '../../config/domain.ts';
import { deadline, untilAborted } from '../../lib/async/deadline.ts';
import { rethrow, Worker } from '../../lib/async/worker.ts';
import { ContainerTracker } from '../containers/container-tracker.ts';
import type { EngineContainer } from '../containers/containers.ts';
import type { LabelVerdicts } from '../containers/label-verdicts.ts';
import type { Runtime } from '../runtime.ts';
import {
  type EngineInfo,
  type EngineState,
  type NetworkListing,
  readEngineInfo,
  readNetworksAndContainers,
  readStopping,
  readStranded,
} from './engine.ts';
import { type EngineClient, EngineError } from './engine-client.ts';
import { type EngineEvent, parseEvent } from './engine-event.ts';

interface EngineSessionOptions {
  readonly client: EngineClient;
  readonly runtime: Runtime;
  readonly verdicts: LabelVerdicts | undefined;
  readonly keepsLabels: () => boolean;
  readonly inspectsPublishers: () => boolean;
  /** Whether the host has another runtime by now. */
  readonly isReplaced: () => boolean;
  /** Awaits a read of the engine's state, and reports a failure or delay. */
  readonly supervise: (read: Promise<void>, signal: AbortSignal) => Promise<void>;
  readonly onConnect: (info: EngineInfo) => void;
  readonly onEvent: (event: EngineEvent) => void;
  /** Receives each new state. The state and the containers keep their identity until they change. */
  readonly onUpdate: (state: EngineState, containers: readonly EngineContainer[], isCurrent: boolean) => void;
}

/** How long an engine may take to end after it has closed its API. It waits for its containers first. */
export const STOP_LIMIT_MS = 120_000;
/** The intervals of the checks for changes that have no event. */
const FILES_POLL_MS = 500;
const STOPS_POLL_MS = 1_000;
/** How far back events are requested, to learn of stop signals sent before this agent started. Docker keeps 256 events. */
const REPLAY_MS = 3_600_000;
/**
 * After this many events, some count as lost. Docker drops events without notice, but only while 1,024 earlier ones wait
 * for this client. So this many arrive after every loss.
 */
const EVENTS_PER_RECHECK = 1_000;
/** The pause after an event, so that a burst, such as the four events of one container, causes one read. */
const SETTLE_MS = 100;
/**
 * The pause after a read of Docker's state is READ_GAP_FACTOR times as long as the read took, within these bounds.
 * Unless the upper bound applies, a busy engine thus spends at most 5% of its time listing its state for us.
 * The upper bound lets DNS follow a change within two seconds.
 */
const READ_GAP_MS_MIN = 250;
const READ_GAP_MS_MAX = 1_000;
const READ_GAP_FACTOR = 20;
/** The interval of reads without an event. They keep the connection open: engines close it after five idle minutes. */
const READ_ANYWAY_MS = 60_000;
/** How long a listing of the networks is used again. Thus the networks are listed about as often as without events. */
const NETWORKS_KEPT_MS: number = READ_ANYWAY_MS / 2;
/**
 * The Docker events that trigger a read: changes to networks and their containers, and a reload of the daemon's
 * configuration. `start` is needed as well as `connect`, because a container is connected before it counts as running.
 * `docker exec` and health checks that change nothing are left out.
 */
const EVENTS = {
  type: ['network', 'container', 'daemon'],
  event: [
    'create',
    'destroy',
    'prune',
    'connect',
    'disconnect',
    'start',
    'kill',
    'die',
    'pause',
    'unpause',
    'health_status',
    'rename',
    'reload',
  ],
} as const;

export class EngineSession implements AsyncDisposable {
  readonly #options: EngineSessionOptions;
  readonly #tracker: ContainerTracker;
  readonly #reader: Worker;
  readonly #pollers: Worker[] = [];
  readonly #beganAtMs = Date.now();
  #info: EngineInfo | null = null;
  #wasReloaded = false;
  #eventCount = 0;
  #state: EngineState | null = null;
  #readNotBeforeMs = 0;
  #isReadUrgent = false;
  /** The last listing of the networks, for as long as only containers have changed. Its read fills in `listing`. */
  #networks: { readonly readMs: number; listing?: NetworkListing } | null = null;
  #networksModifiedMs: number | undefined;
  #plannedUpdate: NodeJS.Immediate | undefined;
  /** The session's phase. It is `stopping` once the engine has closed its API, and only sends events. */
  #phase: 'subscribing' | 'running' | 'stopping' | 'closed' = 'subscribing';

  constructor(options: EngineSessionOptions) {
    this.#options = options;
    this.#tracker = new ContainerTracker(options.client, () => void this.refresh(), options.verdicts);
    this.#reader = repeat(READ_ANYWAY_MS, (signal) => this.#readWhenDue(signal));
  }

  /** The API client; null unless the session is in the phase `running`. */
  get client(): EngineClient | null {
    return this.#phase === 'running' ? this.#options.client : null;
  }

  /**
   * Whether the known containers reflect every event. Always true while the engine stops, because it starts no
   * container then.
   */
  get isCurrent(): boolean {
    return this.#phase === 'stopping' || this.#tracker.isCurrent;
  }

  /** Follows the engine, and resolves when it has nothing more to report. Throws EngineError. */
  async run(): Promise<void> {
    const { client, runtime } = this.#options;
    const filter = { ...EVENTS, event: [...EVENTS.event, ...runtime.eventNames] };
    const sinceMs = runtime.announcesStop ? this.#beganAtMs - REPLAY_MS : undefined;
    // Subscribes before the first read, so that no change between the two is missed.
    await client.follow(filter, (json) => this.#noteEvent(parseEvent(json)), sinceMs);
    this.#phase = 'running';
    this.#reader.wake();
    this.#startPollers();

    await client.ended;
    this.#phase = 'stopping';
    await this.#closeWorkers();
    this.#update();
    await untilAborted(client.eventsEnded, deadline(STOP_LIMIT_MS));
    this.#update();
  }

  /** Reads the engine's state now, without the usual pause. */
  async refresh(): Promise<void> {
    if (this.#phase !== 'running') return;
    this.#isReadUrgent = true;
    this.#networks = null;
    await this.#reader.finish();
  }

  /** Reads again what only an event would report as changed. */
  noteLostEvents(): void {
    this.#tracker.noteLostEvents();
    this.#wasReloaded = true;
    this.#networks = null;
    this.#reader.wake(SETTLE_MS);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#phase = 'closed';
    await this.#closeWorkers();
  }

  #startPollers(): void {
    const { networksDirectory, announcesStop } = this.#options.runtime;
    if (networksDirectory !== null) {
      this.#pollers.push(repeat(FILES_POLL_MS, () => this.#checkFiles(networksDirectory)));
    }
    if (!announcesStop) this.#pollers.push(repeat(STOPS_POLL_MS, () => this.#checkStops()));
  }

  async #closeWorkers(): Promise<void> {
    await Promise.all([this.#reader, ...this.#pollers].map((worker) => worker.close()));
  }

  #noteEvent(event: EngineEvent | undefined): void {
    // Only events before the first read count as replayed. Later, an old timestamp means that the clock went backwards.
    const isReplayed = this.#state === null && event?.atMs !== undefined && event.atMs < this.#beganAtMs;
    if (isReplayed) {
      this.#tracker.noteSignals(event);
      return;
    }
    this.#tracker.noteEvent(event);
    if (event === undefined || event.container === null) this.#networks = null;
    if (event?.action === 'reload') this.#wasReloaded = true;
    if (++this.#eventCount % EVENTS_PER_RECHECK === 0) this.noteLostEvents();
    if (event !== undefined) this.#options.onEvent(event);
    // An update costs time for every container, so all events that have arrived together share one.
    this.#plannedUpdate ??= setImmediate(() => this.#update());
    this.#reader.wake(SETTLE_MS);
  }

  #update(): void {
    clearImmediate(this.#plannedUpdate);
    this.#plannedUpdate = undefined;
    if (this.#phase === 'closed') return;
    const { client, onUpdate } = this.#options;
    if (this.#state !== null) onUpdate(this.#state, this.#tracker.containers, this.isCurrent);
    // Disconnect once no container is left to stop: an open event stream would delay Docker's exit by five seconds.
    if (this.#phase === 'stopping' && !this.#hasContainersToStop()) client[Symbol.dispose]();
  }

  #hasContainersToStop(): boolean {
    if (this.#info?.hasLiveRestore) return false;
    return this.#tracker.containers.some(({ state, details }) => state !== 'stopped' && details !== null);
  }

  async #readWhenDue(signal: AbortSignal): Promise<void> {
    const waitMs = this.#readNotBeforeMs - performance.now();
    if (waitMs > 0 && !this.#isReadUrgent) return this.#reader.wake(waitMs);
    this.#isReadUrgent = false;
    await this.#options.supervise(this.#read(), signal);
  }

  async #read(): Promise<void> {
    const { client, keepsLabels } = this.#options;
    const beganMs = performance.now();
    this.#readNotBeforeMs = beganMs + READ_GAP_MS_MIN;
    const info = await this.#readInfo();

    this.#tracker.beginRead(keepsLabels());
    const listed = await this.#list(beganMs);
    const stranded = await readStranded(client, listed);
    const gapMs = Math.max(READ_GAP_MS_MIN, READ_GAP_FACTOR * (performance.now() - beganMs));
    this.#readNotBeforeMs = performance.now() + Math.min(gapMs, READ_GAP_MS_MAX);

    const uninspected = await this.#tracker.finishRead(listed, this.#options.inspectsPublishers());
    this.#options.verdicts?.keepOnly(listed.containers);
    const unreadable = [...listed.unreadable, ...uninspected];
    const { stuck, isCurrent } = this.#tracker;
    // Read again soon: no event tells when a slow inspection has taken long enough to count as stuck.
    if (!isCurrent) this.#reader.wake(READ_GAP_MS_MIN);
    const state = {
      ...info,
      networks: listed.networks,
      stranded,
      unreadable,
      ...(stuck.length > 0 && { stuck }),
    };
    if (!isDeepStrictEqual(state, this.#state)) this.#state = state;
    this.#update();
  }

  /** Lists the containers, and the networks too if they may have changed. */
  async #list(nowMs: number): ReturnType<typeof readNetworksAndContainers> {
    const { client, runtime } = this.#options;
    const hasNetworkEvents = runtime.networksDirectory === null;
    if (this.#networks === null || !hasNetworkEvents || nowMs - this.#networks.readMs > NETWORKS_KEPT_MS)
      this.#networks = { readMs: nowMs };
    const networks = this.#networks;
    const listed = await readNetworksAndContainers(client, 'running', networks.listing);
    networks.listing = listed.networkListing;
    return listed;
  }

  async #readInfo(): Promise<EngineInfo> {
    if (this.#info !== null && !this.#wasReloaded) return this.#info;
    this.#wasReloaded = false;
    const info = await readEngineInfo(this.#options.client);
    if (this.#info === null) this.#options.onConnect(info);
    this.#info = info;
    return info;
  }

  async #checkFiles(directory: string): Promise<void> {
    if (this.#options.isReplaced()) return this.#options.client[Symbol.dispose]();
    const modifiedMs = (await stat(directory).catch(() => null))?.mtimeMs;
    if (modifiedMs !== this.#networksModifiedMs) this.#reader.wake();
    this.#networksModifiedMs = modifiedMs;
  }

  /**
   * Polls for stopping containers, for a runtime that has no event for them. Sends no request unless a container may be
   * in use by a service address, a proxy or a forwarded port.
   */
  async #checkStops(): Promise<void> {
    const { client, keepsLabels, inspectsPublishers } = this.#options;
    const sharesLabels = keepsLabels();
    const mayBeTarget = ({ summary }: EngineContainer): boolean =>
      summary?.isExposed === true && inspectsPublishers();
    const replicas = this.#tracker.containers
      .filter(({ state, details, isStopping }) => state === 'running' && details !== null && !isStopping)
      .filter((container) => sharesLabels || SERVICE_LABEL in container.labels || mayBeTarget(container));
    if (replicas.length === 0) return;
    try {
      const stopping = await readStopping(client);
      if (replicas.some(({ id }) => stopping.has(id))) this.#reader.wake();
    } catch (error) {
      if (!(error instanceof EngineError)) throw error;
      // A full read shows the stops too, or reports the failure.
      this.#reader.wake();
    }
  }
}

/** Creates a worker that runs a task at an interval. The task expects no error, so any error ends the process. */
export function repeat(intervalMs: number, run: (signal: AbortSignal) => Promise<void>): Worker {
  return new Worker({ run, intervalMs, onError: rethrow });
}
