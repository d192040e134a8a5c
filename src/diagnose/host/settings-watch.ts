/**
 * Checks the settings of this host every half minute and keeps the problems for `status`. It starts when the data plane is
 * ready, because before that the agent's own settings are not in place yet. It changes nothing.
 */

import { CLOSED_PORT_PROBLEMS, type ClosedPorts } from '../../api/problems/closed-ports.ts';
import { logProblem } from '../../api/problems/problem-log.ts';
import type { Problem } from '../../api/status.ts';
import { Worker } from '../../lib/async/worker.ts';
import type { Log } from '../../lib/logging/log.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { checkHostSettings } from './checks.ts';
import { checkForwarding } from './forwarding.ts';
import { type HostNeeds, readHostSettings, readSysctls } from './host-settings.ts';
import type { FirewallReader } from './read-closed-ports.ts';

/** The interval between checks, each of which reads some thirty small files. */
const CHECK_MS = 30_000;
/** How long changes gather. A reload of a firewall makes many. */
const RECHECK_MS = 1_000;

interface HostSettingsWatchOptions {
  /** The network's needs on this host; null while it has none: no lease yet, or the alloc backend. */
  readonly needs: () => Promise<HostNeeds | null>;
  readonly firewall: FirewallReader;
  readonly log: Log;
  readonly files?: HostFiles;
}

export class HostSettingsWatch implements AsyncDisposable {
  readonly #options: HostSettingsWatchOptions;
  #problems: readonly Problem[] = [];
  #closedPorts: readonly ClosedPorts[] = [];
  #worker: Worker | null = null;
  #forwardingWorker: Worker | null = null;

  constructor(options: HostSettingsWatchOptions) {
    this.#options = options;
  }

  get problems(): readonly Problem[] {
    return this.#problems;
  }

  /** Runs the first check now. Idempotent. */
  start(): void {
    if (this.#worker !== null) return;
    const onError = (error: unknown): never => {
      throw error;
    };
    this.#worker = new Worker({ run: () => this.#check(), intervalMs: CHECK_MS, onError });
    this.#forwardingWorker = new Worker({ run: () => this.#compareForwarding(), onError });
    this.#worker.wake();
  }

  /**
   * To be called when firewall rules or sysctls have changed. Checks again soon if forwarding was switched, or if ports
   * are closed, so that the warning ends when the user has opened them.
   */
  noteRuleChange(): void {
    this.#forwardingWorker?.wake(RECHECK_MS);
    if (this.#problems.some(({ code }) => Object.hasOwn(CLOSED_PORT_PROBLEMS, code)))
      this.#worker?.wake(RECHECK_MS);
  }

  /** Resolves when `problems` is up to date. */
  async refresh(): Promise<void> {
    await this.#worker?.finish();
  }

  /** Checks now, so that `problems` has the same ports. */
  async readClosedPorts(): Promise<readonly ClosedPorts[]> {
    await this.refresh();
    return this.#closedPorts;
  }

  async close(): Promise<void> {
    await this.#forwardingWorker?.close();
    await this.#worker?.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Reads only sysctls, because a whole check also evaluates the firewall's rules. */
  async #compareForwarding(): Promise<void> {
    const { files = new HostFiles() } = this.#options;
    const needs = await this.#options.needs();
    if (needs === null) return;

    const [found] = checkForwarding(await readSysctls(files, needs), needs);
    const reported = this.#problems.find(({ code }) => code === 'forwarding-off');
    if (found?.text !== reported?.text) this.#worker?.wake();
  }

  async #check(): Promise<void> {
    const { log, firewall, files = new HostFiles() } = this.#options;
    const needs = await this.#options.needs();
    const settings = needs && (await readHostSettings(files, needs, firewall));
    const problems = needs && settings ? checkHostSettings(settings, needs) : [];
    for (const found of problems)
      if (!this.#problems.some((before) => before.text === found.text)) logProblem(log, found);
    this.#problems = problems;
    this.#closedPorts = settings?.closedPorts ?? [];
  }
}
