/**
 * Tracks this host's Docker engine and its containers: follows its events, and notices when it stops and starts. It
 * connects once for each start of Docker, and does not reconnect when Docker closes the connection, which means that
 * Docker is stopping. It does reconnect to an API that starts on demand. An engine that is absent, hangs or sends
 * invalid responses blocks nothing; it only shows in `state` and `failure`.
 */

import type { Worker } from '../../lib/async/worker.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { EngineContainer } from '../containers/containers.ts';
import type { LabelVerdicts } from '../containers/label-verdicts.ts';
import type { Runtime } from '../runtime.ts';
import { runtimeOf } from '../runtimes.ts';
import type { EngineState } from './engine.ts';
import { EngineClient, EngineError, isAbsent } from './engine-client.ts';
import type { EngineEvent } from './engine-event.ts';
import { EngineSession, repeat, STOP_LIMIT_MS } from './engine-session.ts';
import {
  accepts,
  type EngineSocket,
  type EngineStart,
  isAnotherStart,
  isEngineRunning,
  lastStart,
} from './engine-socket.ts';

interface EngineWatcherOptions {
  /** Finds the engine's socket. Called again while the agent runs, because a runtime may be installed later. */
  readonly socket: () => EngineSocket;
  readonly log: Log;
  /** Called after each start and end of an engine, when its networks or containers have changed, and when `isCurrent` becomes true. */
  readonly onChange: () => void;
  readonly onEvent?: (event: EngineEvent) => void;
  readonly verdicts?: LabelVerdicts;
  /** Whether the next read should keep all labels of the inspected containers. */
  readonly keepsLabels?: () => boolean;
  /** Whether to inspect every container with a published port, for its health and stop signal. */
  readonly inspectsPublishers?: () => boolean;
  /** Replaces the query to systemd in tests. */
  readonly isRunning?: typeof isEngineRunning;
}

/** A moment, with which later starts of the engine are compared. */
export interface StartMark {
  /** True once an engine is seen that has certainly started after that moment. */
  readonly hasStartedSince: boolean;
}

/** The pause between two checks for an engine while none runs. */
const POLL_MS = 500;
/** The pause before an API that starts on demand is connected to again. */
const RECONNECT_MS = 3_000;
/** How long a starting engine may take to answer. It starts its containers first, hundreds on some hosts. */
const START_LIMIT_MS = 300_000;
/** How long a running engine may take to answer. */
const ANSWER_LIMIT_MS = 10_000;

const NO_CONTAINERS: readonly EngineContainer[] = [];

export class EngineWatcher implements AsyncDisposable {
  readonly #firstRead = Promise.withResolvers<void>();
  /** Resolves when the engine has been read for the first time, or was found to be absent or unreadable. */
  readonly firstRead: Promise<void> = this.#firstRead.promise;
  readonly #options: EngineWatcherOptions;
  readonly #watching: Worker;
  /** The most recent start of the Docker engine that was detected, whether or not we connected to it. */
  #known: EngineStart | null = null;
  #mark: { readonly lastStart: EngineStart | null; hasStartedSince: boolean } | null = null;
  #reconnectAtMs = Number.POSITIVE_INFINITY;
  /** When the connection to the engine in `#known` ended, or was found to be impossible. */
  #leftAtMs = Number.POSITIVE_INFINITY;
  #connectedRuntime: Runtime | null = null;
  #state: EngineState | null = null;
  #containers = NO_CONTAINERS;
  #failure: string | null = null;
  #isCurrent = false;
  #session: EngineSession | null = null;
  /** The number of `refresh` calls that are waiting. */
  #refreshes = 0;

  constructor(options: EngineWatcherOptions) {
    this.#options = options;
    this.#watching = repeat(POLL_MS, (signal) => this.#poll(signal));
    this.#watching.wake();
  }

  /** The runtime that was last connected to, or else the one that is expected at the socket. */
  get runtime(): Runtime {
    return this.#connectedRuntime ?? runtimeOf(this.#options.socket());
  }

  /**
   * The engine's version and networks; null while no engine runs. Still set while a stopping engine stops its
   * containers.
   */
  get state(): EngineState | null {
    return this.#state;
  }

  /** All containers, stopped ones too. The list and each container keep their identity until they change. */
  get containers(): readonly EngineContainer[] {
    return this.#containers;
  }

  /**
   * Whether `containers` has every running container. False while an engine starts, and between an event and the next
   * read. Containers whose inspection hangs are ignored.
   */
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
    this.#refreshes += 1;
    await this.#session?.refresh();
    this.#refreshes -= 1;
  }

  /** Has the running containers inspected again, because an event may have been lost. */
  noteLostEvents(): void {
    this.#session?.noteLostEvents();
  }

  /** Resolves when `containers` reflects every event so far, or at once if the engine is known to hang. */
  async catchUp(): Promise<void> {
    const isBehind = !this.#isCurrent || this.#refreshes > 0;
    if (isBehind && this.#failure === null) await this.refresh();
  }

  /** Returns an object that tells whether the engine starts after this call. Only the latest such object is updated. */
  async markStart(): Promise<StartMark> {
    this.#mark = { lastStart: await lastStart(this.#options.socket()), hasStartedSince: false };
    return this.#mark;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#watching.close();
  }

  /** Looks for a newly started engine, and follows it until it ends. */
  async #poll(signal: AbortSignal): Promise<void> {
    const socket = this.#options.socket();
    // Take `#mark` before looking at the engine. A mark set meanwhile would be compared with an older start.
    const mark = this.#mark;
    const found = await lastStart(socket);
    if (mark !== null && found !== null) mark.hasStartedSince ||= isAnotherStart(found, mark.lastStart);
    // Clears the failure of an engine process that has ended.
    if (found?.process !== this.#known?.process) this.#fail(null);
    else if (found?.process != null && performance.now() - this.#leftAtMs > STOP_LIMIT_MS)
      this.#fail(
        this.#failure ?? 'it keeps running, but has closed the connection; restart the agent to reconnect',
      );
    const isDue = performance.now() >= this.#reconnectAtMs;
    if (found === null || !(isDue || isAnotherStart(found, this.#known)))
      return this.#set(null, NO_CONTAINERS, true);
    this.#isCurrent = false;
    const answer = await accepts(found);
    if (answer === 'not yet') return;
    this.#known = found;
    if (answer !== 'no') await this.#try(this.#follow(socket, signal), signal);
    this.#leftAtMs = performance.now();
    this.#reconnectAtMs =
      performance.now() + (this.runtime.startsOnDemand ? RECONNECT_MS : Number.POSITIVE_INFINITY);
    this.#set(null, NO_CONTAINERS, true);
  }

  /** Follows one run of an engine, from the connection to its end. Throws EngineError. */
  async #follow(socket: EngineSocket, signal: AbortSignal): Promise<void> {
    const { log, isRunning = isEngineRunning } = this.#options;
    const connecting = EngineClient.connect(socket.path, signal, () => isRunning(socket));
    using client = await this.#reportIfLate(connecting, START_LIMIT_MS);
    const runtime = runtimeOf({ ...socket, runtime: client.runtime });
    this.#connectedRuntime = runtime;
    await using session: EngineSession = new EngineSession({
      client,
      runtime,
      verdicts: this.#options.verdicts,
      keepsLabels: () => this.#options.keepsLabels?.() ?? false,
      inspectsPublishers: () => this.#options.inspectsPublishers?.() ?? false,
      isReplaced: () => this.#options.socket().path !== socket.path,
      supervise: (read, closing) => this.#try(this.#awaitRead(read), closing),
      onConnect: (info) => {
        const text = `Connected to ${runtime.name} ${info.version} at ${socket.path}.`;
        log.info('engine-found', text, { ...info });
      },
      onEvent: (event) => {
        this.#isCurrent &&= session.isCurrent;
        this.#options.onEvent?.(event);
      },
      onUpdate: (state, containers, isCurrent) => this.#set(state, containers, isCurrent),
    });
    this.#session = session;
    try {
      await session.run();
    } finally {
      this.#session = null;
    }
    if (!signal.aborted) log.info('engine-ended', `${runtime.name} ${client.version} has ended.`);
  }

  async #awaitRead(read: Promise<void>): Promise<void> {
    await this.#reportIfLate(read, this.#state === null ? START_LIMIT_MS : ANSWER_LIMIT_MS);
    this.#fail(null);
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
    const hasChanged = state !== this.#state || containers !== this.#containers;
    this.#state = state;
    this.#containers = containers;
    if (hasChanged || hasCaughtUp) this.#options.onChange();
    if (state !== null || isCurrent) this.#firstRead.resolve();
  }

  #fail(failure: string | null): void {
    if (failure === this.#failure) return;
    this.#failure = failure;
    if (failure === null) return;
    this.#firstRead.resolve();
    this.#options.log.warn('engine-unreadable', `${this.runtime.name} cannot be asked: ${failure}.`);
  }
}
