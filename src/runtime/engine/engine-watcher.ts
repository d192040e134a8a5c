/**
 * Tracks this host's Docker engine and its containers: follows its events, and notices when it stops and starts. Connects
 * once for each start of Docker, and not again after Docker closes a connection, because it is stopping then. An API that
 * starts on demand is connected to again.
 * An engine that is absent, hangs or answers nonsense blocks nothing; it only shows in `state` and `failure`.
 */
import { stat } from 'node:fs/promises';
import { isDeepStrictEqual } from 'node:util';
import type { Log } from '../../lib/log.ts';
import { Worker } from '../../lib/worker.ts';
import { ContainerTracker, type EngineEvent, parseEvent } from '../containers/container-tracker.ts';
import type { EngineContainer } from '../containers/containers.ts';
import type { Runtime } from '../runtime.ts';
import { runtimeOf } from '../runtimes.ts';
import {
  type EngineInfo,
  type EngineState,
  readEngineInfo,
  readNetworksAndContainers,
  readStranded,
} from './engine.ts';
import { EngineClient, EngineError, isAbsent } from './engine-client.ts';
import { accepts, type EngineSocket, type EngineStart, isAnotherStart, lastStart } from './engine-socket.ts';

interface EngineWatcherOptions {
  /** Called again while the agent runs, because a runtime may be installed later. */
  readonly socket: () => EngineSocket;
  readonly log: Log;
  /** Called after each start and end of an engine, when its networks or containers have changed, and when `isCurrent` becomes true. */
  readonly onChange: () => void;
  readonly onEvent?: (event: EngineEvent) => void;
  /** Whether the next read should keep all labels of the inspected containers. */
  readonly keepsLabels?: () => boolean;
}

/** The pause between two checks for an engine while none runs. */
const POLL_MS = 500;
/** The pause before an API that starts on demand is connected to again. */
const RECONNECT_MS = 3_000;
/** How long a starting engine may take to answer. It starts its containers first, hundreds on some hosts. */
const START_LIMIT_MS = 300_000;
/** How long an engine may take to end after it has closed its API. It waits for its containers first. */
const STOP_LIMIT_MS = 120_000;
/** How long a running engine may take to answer. */
const ANSWER_LIMIT_MS = 10_000;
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

export class EngineWatcher implements AsyncDisposable {
  /** Resolves when the engine has been read for the first time, or was found to be absent or unreadable. */
  readonly firstRead: Promise<void>;
  #markRead: () => void = () => undefined;
  readonly #options: EngineWatcherOptions;
  readonly #watching: Worker;
  /** The most recent start of the Docker engine that was detected, whether or not we connected to it. */
  #known: EngineStart | null = null;
  #reconnectAtMs = Number.POSITIVE_INFINITY;
  /** When the connection to the known start ended, or was found to be impossible. */
  #leftAtMs = Number.POSITIVE_INFINITY;
  #connectedRuntime: Runtime | null = null;
  #state: EngineState | null = null;
  #containers: readonly EngineContainer[] = [];
  #failure: string | null = null;
  #isCurrent = false;
  #session: { readonly client: EngineClient; readonly refresh: () => Promise<void> } | null = null;

  constructor(options: EngineWatcherOptions) {
    this.#options = options;
    this.firstRead = new Promise((resolve) => {
      this.#markRead = resolve;
    });
    this.#watching = new Worker({
      run: (signal) => this.#poll(signal),
      intervalMs: POLL_MS,
      onError: rethrow,
    });
    this.#watching.wake();
  }

  /** The runtime that was last connected to, or else the one that is expected at the socket. */
  get runtime(): Runtime {
    return this.#connectedRuntime ?? runtimeOf(this.#options.socket());
  }

  /** The engine's version and networks; null while no engine answers. */
  get state(): EngineState | null {
    return this.#state;
  }

  /** All containers, stopped ones too. */
  get containers(): readonly EngineContainer[] {
    return this.#containers;
  }

  /** False while a container may run that `containers` lacks: an engine is starting, or an event is not followed yet. */
  get isCurrent(): boolean {
    return this.#isCurrent;
  }

  /** Why a running engine cannot be read; null if it can, or if none runs. */
  get failure(): string | null {
    return this.#failure;
  }

  /** The connection to the running engine, for changes; null while there is none. */
  get client(): EngineClient | null {
    return this.#session?.client ?? null;
  }

  /** Reads the engine's state now, without the usual pause. Never resolves while the engine hangs. */
  async refresh(): Promise<void> {
    await this.#session?.refresh();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#watching.close();
  }

  /** Looks for a newly started engine, and follows it until it ends. */
  async #poll(signal: AbortSignal): Promise<void> {
    const socket = this.#options.socket();
    const found = await lastStart(socket);
    // Clears the failure of an engine process that has ended.
    if (found?.process !== this.#known?.process) this.#fail(null);
    else if (found?.process != null && performance.now() - this.#leftAtMs > STOP_LIMIT_MS)
      this.#fail(
        this.#failure ?? 'it keeps running, but has closed the connection; restart the agent to reconnect',
      );
    const isDue = performance.now() >= this.#reconnectAtMs;
    if (found === null || !(isDue || isAnotherStart(found, this.#known))) return this.#set(null, [], true);
    this.#isCurrent = false;
    const answer = await accepts(found);
    if (answer === 'not yet') return;
    this.#known = found;
    if (answer !== 'no') await this.#try(this.#follow(socket, signal), signal);
    this.#leftAtMs = performance.now();
    this.#reconnectAtMs =
      performance.now() + (this.runtime.startsOnDemand ? RECONNECT_MS : Number.POSITIVE_INFINITY);
    this.#set(null, [], true);
  }

  /** Follows one run of an engine, from the connection to its end. Throws EngineError. */
  async #follow(socket: EngineSocket, signal: AbortSignal): Promise<void> {
    const { log } = this.#options;
    using client = await this.#reportIfLate(EngineClient.connect(socket.path, signal), START_LIMIT_MS);
    const runtime = runtimeOf({ ...socket, runtime: client.runtime });
    this.#connectedRuntime = runtime;
    const tracker = new ContainerTracker(client);
    let info: EngineInfo | undefined;
    let notBeforeMs = 0;
    let isUrgent = false;
    const read = async (): Promise<void> => {
      const beganMs = performance.now();
      notBeforeMs = beganMs + READ_GAP_MS_MIN;
      if (info === undefined) {
        info = await readEngineInfo(client);
        log.info('engine-found', `Connected to ${runtime.name} ${info.version} at ${socket.path}.`, {
          ...info,
        });
      }
      tracker.beginRead(this.#options.keepsLabels?.());
      const listed = await readNetworksAndContainers(client);
      const stranded = await readStranded(client, listed);
      const gapMs = Math.max(READ_GAP_MS_MIN, READ_GAP_FACTOR * (performance.now() - beganMs));
      notBeforeMs = performance.now() + Math.min(gapMs, READ_GAP_MS_MAX);
      const unreadable = [...listed.unreadable, ...(await tracker.finishRead(listed))];
      this.#set(
        { ...info, networks: listed.networks, stranded, unreadable },
        tracker.containers,
        tracker.isCurrent,
      );
      this.#fail(null);
      reader.wake(tracker.nextTimeoutMs);
    };
    await using reader: Worker = new Worker({
      run: async (closing) => {
        const waitMs = notBeforeMs - performance.now();
        if (waitMs > 0 && !isUrgent) return reader.wake(waitMs);
        isUrgent = false;
        const limitMs = this.#state === null ? START_LIMIT_MS : ANSWER_LIMIT_MS;
        await this.#try(this.#reportIfLate(read(), limitMs), closing);
      },
      intervalMs: READ_ANYWAY_MS,
      onError: rethrow,
    });
    // Subscribes to events before the first read, so that no change between the two is missed.
    await client.follow({ ...EVENTS, event: [...EVENTS.event, ...runtime.eventNames] }, (json) => {
      const event = parseEvent(json);
      tracker.noteEvent(event);
      if (event !== undefined) this.#options.onEvent?.(event);
      this.#set(this.#state, tracker.containers, this.#isCurrent && tracker.isCurrent);
      reader.wake(SETTLE_MS);
    });
    let modifiedMs: number | undefined;
    const { networksDirectory } = runtime;
    const checkFiles = async (directory: string): Promise<void> => {
      // Docker was installed meanwhile.
      if (this.#options.socket().path !== socket.path) return client[Symbol.dispose]();
      const before = modifiedMs;
      modifiedMs = (await stat(directory).catch(() => null))?.mtimeMs;
      if (modifiedMs !== before) reader.wake();
    };
    await using _files =
      networksDirectory === null
        ? null
        : new Worker({ run: () => checkFiles(networksDirectory), intervalMs: POLL_MS, onError: rethrow });
    reader.wake();
    const refresh = (): Promise<void> => {
      isUrgent = true;
      return reader.finish();
    };
    this.#session = { client, refresh };
    await client.ended;
    this.#session = null;
    if (!signal.aborted) log.info('engine-ended', `${runtime.name} ${client.version} has ended.`);
  }

  /** Awaits `answer` without a timeout, but sets `failure` once it has taken longer than `limitMs`. */
  async #reportIfLate<T>(answer: Promise<T>, limitMs: number): Promise<T> {
    const late = setTimeout(() => this.#fail(`no response within ${limitMs / 1000} s`), limitMs);
    return await answer.finally(() => clearTimeout(late));
  }

  /** Awaits `work`, and records an EngineError in `failure` instead of throwing it. */
  async #try(work: Promise<void>, signal: AbortSignal): Promise<void> {
    try {
      await work;
    } catch (error) {
      if (!(error instanceof EngineError)) throw error;
      this.#fail(isAbsent(error) || signal.aborted ? null : error.message);
    }
  }

  #set(state: EngineState | null, containers: readonly EngineContainer[], isCurrent: boolean): void {
    const hasCaughtUp = isCurrent && !this.#isCurrent;
    this.#isCurrent = isCurrent;
    const isSame = isDeepStrictEqual([state, containers], [this.#state, this.#containers]);
    if (!isSame) [this.#state, this.#containers] = [state, containers];
    if (!isSame || hasCaughtUp) this.#options.onChange();
    if (state !== null || isCurrent) this.#markRead();
  }

  #fail(failure: string | null): void {
    if (failure === this.#failure) return;
    this.#failure = failure;
    if (failure === null) return;
    this.#markRead();
    this.#options.log.warn('engine-unreadable', `${this.runtime.name} cannot be asked: ${failure}.`);
  }
}

function rethrow(error: unknown): never {
  throw error;
}
