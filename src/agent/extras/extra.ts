/**
 * Runs one extra (a feature beyond routing, such as DNS), so that its exceptions reach nothing else. An extra that
 * throws is closed, which leaves its kernel state as a stopped agent does, and is started again after a backoff. A
 * Worker that fails retries by itself, and is only reported.
 */

import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { backoffMs } from '../../lib/async/backoff.ts';
import { createGuard, isBug, type Supervisor, supervise } from '../../lib/async/supervisor.ts';
import { Worker } from '../../lib/async/worker.ts';
import { messageOf } from '../../lib/errors.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import type { EngineEvent } from '../../runtime/engine/engine-event.ts';
import type { Catalog } from '../../services/catalog/catalog.ts';
import type { HostResources } from '../membership/host-resources.ts';
import { Parts } from '../parts.ts';
import type { AgentParts, ProvidedExtras } from './agent-parts.ts';

/** The events that an extra can follow. A handler may return a promise. */
export interface Hooks {
  /** The leases, the paths, the named networks or the firewall may have changed. */
  onNetwork?(): unknown;
  /** The leases or the named networks have changed. Much rarer than `onNetwork`. */
  onLeases?(): unknown;
  onLog?(): unknown;
  onLists?(): unknown;
  onEngine?(): unknown;
  onEngineEvent?(event: EngineEvent): unknown;
  onCatalog?(catalog: Catalog): unknown;
  /** Local containers may have new bridge ports, which `onCatalog` does not report. */
  onBridgePorts?(): unknown;
  /** Prepares the extra for the first container. The agent is not ready until the returned promise has settled. */
  beforeReady?(): unknown;
  onReady?(): unknown;
  /** Called before an extra that has thrown is closed. */
  onFailure?(): unknown;
}

export type Notify = (call: (hooks: Hooks) => unknown) => void;

export interface ExtraContext extends AgentParts {
  readonly resources: HostResources;
  readonly log: Log;
  /** The extra registers here each component that must be closed with it or that reports problems. */
  readonly parts: Parts;
  /** Offers a value to operations and to other extras for as long as this extra runs, and returns the value. */
  readonly provide: <K extends keyof ProvidedExtras, T extends ProvidedExtras[K]>(field: K, value: T) => T;
  readonly notify: Notify;
}

export interface ExtraOptions {
  readonly name: string;
  /** Starts the extra, and adds to `parts` each component that must be closed or that reports problems. */
  readonly start: (parts: Parts) => Hooks | undefined;
  /** Called when an extra fails that the agent must not run without. Null for an extra that is restarted instead. */
  readonly onFatal: ((error: unknown) => void) | null;
  readonly onRestart: () => void;
  readonly log: Log;
}

const RESTART_MS_MIN = 1_000;
const RESTART_MS_MAX = 30_000;
/** How many different exceptions in the reports of one extra are logged. */
const LOGGED_TEXTS_MAX = 16;

export class Extra {
  readonly #options: ExtraOptions;
  readonly #parts = new Parts();
  /**
   * The supervisor of the current run; null while the extra does not run. Each start has a new one, so that late errors of an
   * earlier run are ignored.
   */
  #supervisor: Supervisor | null = null;
  #hooks: Hooks = {};
  #failure: Problem | null = null;
  #readFailure: Problem | null = null;
  readonly #loggedTexts = new Set<string>();
  #failures = 0;
  #startedAtMs = 0;
  #stopped: Promise<void> | null = null;
  readonly #restarter: Worker;

  constructor(options: ExtraOptions) {
    this.#options = options;
    const run = async (signal: AbortSignal): Promise<void> => {
      await this.#stopped;
      signal.throwIfAborted();
      this.start();
      options.onRestart();
    };
    this.#restarter = new Worker({ run, onError: () => undefined }); // both calls are guarded
  }

  get problems(): readonly Problem[] {
    if (this.#failure !== null) return [this.#failure];
    const bug = this.#supervisor?.workers.map(({ error }) => error).find(isBug);
    const reported = this.#parts.problemsOr((error) => this.#noteReportError(error));
    const failure = bug ? this.#problemOf(bug) : this.#readFailure;
    return failure === null ? reported : [failure, ...reported];
  }

  recheck(): Promise<boolean> {
    return this.#parts.recheck();
  }

  /**
   * Reads a value for a status report. An exception becomes a problem and leaves the extra running, because
   * `status` must not stop a feature.
   */
  read<T>(read: () => T): T | undefined {
    this.#readFailure = null;
    try {
      return read();
    } catch (error) {
      this.#readFailure = this.#noteReportError(error);
      return undefined;
    }
  }

  start(): void {
    const supervisor: Supervisor = { workers: [], onFailure: (error) => this.#fail(supervisor, error) };
    this.#supervisor = supervisor;
    this.#hooks = {};
    this.#failure = null;
    this.#startedAtMs = performance.now();
    supervise(supervisor, () => {
      this.#hooks = this.#options.start(this.#parts) ?? {};
    });
  }

  /** Makes a call into the extra, if the extra runs. Never throws. */
  notify(call: (hooks: Hooks) => unknown): void {
    if (this.#supervisor !== null) createGuard(this.#supervisor)(() => call(this.#hooks));
  }

  /** Closes the extra permanently. Events arrive until it has closed, because DNS needs them for its last responses. */
  async close(): Promise<void> {
    await this.#restarter.close();
    await this.#stopped;
    await this.#stop();
    this.#supervisor = null;
  }

  #fail(supervisor: Supervisor, error: unknown): void {
    if (supervisor !== this.#supervisor || this.#failure !== null) return;
    const { onFatal, log } = this.#options;
    this.#failure = this.#problemOf(error);
    log.error('feature-failed', this.#failure.text, { err: error });
    if (onFatal === null) this.#restartLater();
    else onFatal(error);
  }

  #restartLater(): void {
    const wasStable = performance.now() - this.#startedAtMs > RESTART_MS_MAX;
    this.#failures = wasStable ? 1 : this.#failures + 1;
    this.notify((hooks) => hooks.onFailure?.());
    this.#stopped = this.#stop();
    this.#supervisor = null;
    this.#restarter.wake(backoffMs(this.#failures, RESTART_MS_MIN, RESTART_MS_MAX));
  }

  async #stop(): Promise<void> {
    const { name, log } = this.#options;
    const workers = this.#supervisor?.workers ?? [];
    await this.#parts
      .close()
      .catch(reportTo(log, 'stop-failed', `The feature "${name}" did not stop cleanly.`));
    // A constructor that has thrown leaves workers which no part closes.
    await Promise.all(workers.map((worker) => worker.close()));
  }

  /** Turns a report's exception into a problem. Logs each exception only once, because monitoring repeats the reports. */
  #noteReportError(error: unknown): Problem {
    const failure = this.#problemOf(error);
    if (!this.#loggedTexts.has(failure.text) && this.#loggedTexts.size < LOGGED_TEXTS_MAX) {
      this.#loggedTexts.add(failure.text);
      this.#options.log.error('feature-failed', failure.text, { err: error });
    }
    return failure;
  }

  #problemOf(error: unknown): Problem {
    return problem('feature-failed', { feature: this.#options.name, reason: messageOf(error) });
  }
}
