/**
 * Checks the settings of this host every half minute and keeps the problems for `status`. It starts when the data plane is
 * ready, because before that the agent's own settings are not in place yet. It changes nothing.
 */

import { CLOSED_PORT_PROBLEMS, type ClosedPorts } from '../../api/problems/closed-ports.ts';
import type { Problem } from '../../api/status.ts';
import { rethrow, Worker } from '../../lib/async/worker.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { HostFiles } from '../../linux/foreign-files.ts';
import { PeriodicCheck } from '../periodic-check.ts';
import { checkHostSettings } from './checks.ts';
import { checkForwarding } from './forwarding.ts';
import type { HostNeeds } from './host-needs.ts';
import { readHostSettings, readSysctls } from './host-settings.ts';
import type { FirewallReader } from './read-closed-ports.ts';

/** The interval between checks, each of which reads some thirty small files. */
const CHECK_MS = 30_000;
/** The delay of a check after a rule change, because a reload of a firewall makes many changes. */
const RECHECK_MS = 1_000;

interface HostSettingsWatchOptions {
  /** The network's needs on this host; null while it has none: no lease yet, or the alloc backend. */
  readonly needs: () => Promise<HostNeeds | null>;
  readonly firewall: FirewallReader;
  readonly log: Log;
  readonly files: HostFiles;
}

export class HostSettingsWatch extends PeriodicCheck {
  readonly #options: HostSettingsWatchOptions;
  readonly #forwardingWorker = new Worker({ run: () => this.#compareForwarding(), onError: rethrow });
  #closedPorts: readonly ClosedPorts[] = [];
  #isStarted = false;

  constructor(options: HostSettingsWatchOptions) {
    super({ log: options.log, intervalMs: CHECK_MS });
    this.#options = options;
  }

  /** Runs the first check now. Idempotent. */
  start(): void {
    if (this.#isStarted) return;
    this.#isStarted = true;
    this.wake();
  }

  /**
   * Handles a change of firewall rules or sysctls. Checks again soon if IP forwarding was turned on or off, or if ports
   * are reported as closed, so that the warning ends when the user has opened them.
   */
  noteRuleChange(): void {
    if (this.#isStarted) this.#forwardingWorker.wake(RECHECK_MS);
    if (this.problems.some(({ code }) => Object.hasOwn(CLOSED_PORT_PROBLEMS, code))) this.wake(RECHECK_MS);
  }

  /** Runs a check now and returns the closed ports, so that they agree with the ports in `problems`. */
  async readClosedPorts(): Promise<readonly ClosedPorts[]> {
    await this.recheck();
    return this.#closedPorts;
  }

  override async close(): Promise<void> {
    await this.#forwardingWorker.close();
    await super.close();
  }

  /**
   * Triggers a full check if IP forwarding was turned on or off. Reads only sysctls, which is cheaper than a full check
   * with its evaluation of the firewall.
   */
  async #compareForwarding(): Promise<void> {
    const needs = await this.#options.needs();
    if (needs === null) return;

    const [found] = checkForwarding(await readSysctls(this.#options.files, needs), needs);
    const reported = this.problems.find(({ code }) => code === 'forwarding-off');
    if (found?.text !== reported?.text) this.wake();
  }

  protected async find(): Promise<readonly Problem[]> {
    const { firewall, files } = this.#options;
    const needs = this.#isStarted ? await this.#options.needs() : null;
    const settings = needs && (await readHostSettings(files, needs, firewall));
    this.#closedPorts = settings?.closedPorts ?? [];
    return needs && settings ? checkHostSettings(settings, needs) : [];
  }
}
