/**
 * Checks Docker's unit and daemon.json for problems at its next start, and whether an unreachable Docker listens on
 * another socket. Runs every minute, and for `status` if the files have changed.
 */

import { isDeepStrictEqual } from 'node:util';
import type { Problem } from '../../api/status.ts';
import { PeriodicCheck } from '../../diagnose/periodic-check.ts';
import { settlesWithin } from '../../lib/async/deadline.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import { engineSocket, seemsStarted } from '../../runtime/engine/engine-socket.ts';
import { otherSocketProblems } from '../../runtime/engine/other-socket.ts';
import { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { type NextStart, readNextStart } from '../../runtime/startup/next-start.ts';
import { readStartProblems } from '../../runtime/startup/start-problems.ts';
import type { HostNetwork } from '../network/host-network.ts';

const CHECK_MS = 60_000;
/**
 * How long `status` waits for a check before it uses the previous result. `status` must respond even if the disk
 * stalls.
 */
const RECHECK_MS_MAX = 500;

export class DockerStartWatch extends PeriodicCheck {
  readonly #network: HostNetwork;
  readonly #isConnected: () => boolean;
  #socketProblems: readonly Problem[] = [];
  #next: NextStart | null = null;
  /** What the last check has read. */
  #checked: { readonly unit: DockerUnit; readonly addresses: Interfaces['addresses'] } | null = null;

  constructor(network: HostNetwork, isConnected: () => boolean, log: Log) {
    super({ log, intervalMs: CHECK_MS });
    this.#isConnected = isConnected;
    this.#network = network;
  }

  override get problems(): readonly Problem[] {
    return this.isOnOtherSocket ? [...super.problems, ...this.#socketProblems] : super.problems;
  }

  get isOnOtherSocket(): boolean {
    return this.#socketProblems.length > 0 && !this.#isConnected();
  }

  /** What Docker's files say about its next start; null before the first check. */
  get next(): NextStart | null {
    return this.#next;
  }

  /** Checks again, but reads the files only after a change, because every `status` calls this. */
  override async recheck(): Promise<boolean> {
    if (!this.#isCurrent()) await settlesWithin(super.recheck(), RECHECK_MS_MAX);
    return true;
  }

  /**
   * Whether the last result still holds. A result with a problem is never reused, because it also depends on whether
   * Docker runs.
   */
  #isCurrent(): boolean {
    if (this.#checked === null || this.problems.length > 0 || this.#isMissed()) return false;
    const { unit, addresses } = this.#checked;
    return (
      isDeepStrictEqual(addresses, this.#network.watcher.interfaces.addresses) &&
      unit.name === new DockerUnit(unit.root).name &&
      unit.sources.areUnchanged()
    );
  }

  /**
   * Whether Docker seems to be running although the agent is not connected to it. Only then does a check search for
   * dockerd's process.
   */
  #isMissed(): boolean {
    return !this.#isConnected() && seemsStarted(this.#network.system.root);
  }

  protected async find(): Promise<readonly Problem[]> {
    const { environment, root } = this.#network.system;
    const { addresses } = this.#network.watcher.interfaces;
    const unit = new DockerUnit(root);
    this.#next = await readNextStart(unit, environment);
    const problems = await readStartProblems({ unit, addresses, environment });
    this.#checked = { unit, addresses };
    this.#socketProblems = this.#isMissed() ? await otherSocketProblems(engineSocket(environment), root) : [];
    return problems;
  }
}
