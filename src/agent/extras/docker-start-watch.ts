/**
 * Keeps what Docker's unit and daemon.json say of its next start, and where a Docker that does not respond
 * listens. Reads them every minute, and for a `status` after a change.
 */
import { isDeepStrictEqual } from 'node:util';
import { ProblemLog } from '../../api/problems/problem-log.ts';
import type { Problem } from '../../api/status.ts';
import { settlesWithin } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import { engineSocket, seemsStarted } from '../../runtime/engine/engine-socket.ts';
import { otherSocketProblems } from '../../runtime/engine/other-socket.ts';
import { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { type NextStart, readNextStart } from '../../runtime/startup/next-start.ts';
import { readStartProblems } from '../../runtime/startup/start-problems.ts';
import type { HostNetwork } from '../network/host-network.ts';

const CHECK_MS = 60_000;
/** After this time `status` uses the previous result, because it must respond with a stalled disk too. */
const CATCH_UP_MS = 500;

export class DockerStartWatch implements AsyncDisposable {
  readonly #network: HostNetwork;
  readonly #isConnected: () => boolean;
  readonly #log: ProblemLog;
  readonly #worker: Worker;
  #problems: readonly Problem[] = [];
  #socketProblems: readonly Problem[] = [];
  #next: NextStart | null = null;
  /** What the last check has read. */
  #checked: { readonly unit: DockerUnit; readonly addresses: Interfaces['addresses'] } | null = null;

  constructor(network: HostNetwork, isConnected: () => boolean, log: Log) {
    this.#isConnected = isConnected;
    this.#network = network;
    this.#log = new ProblemLog(log);
    const onError = (error: unknown): never => {
      throw error;
    };
    this.#worker = new Worker({ run: () => this.#check(), intervalMs: CHECK_MS, onError });
  }

  get problems(): readonly Problem[] {
    return this.isOnOtherSocket ? [...this.#problems, ...this.#socketProblems] : this.#problems;
  }

  get isOnOtherSocket(): boolean {
    return this.#socketProblems.length > 0 && !this.#isConnected();
  }

  /** Null before the first check. */
  get next(): NextStart | null {
    return this.#next;
  }

  async catchUp(): Promise<void> {
    if (!this.#isCurrent()) await settlesWithin(this.#worker.finish(), CATCH_UP_MS);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  /** A problem is always checked again, because it also depends on whether Docker runs. */
  #isCurrent(): boolean {
    if (this.#checked === null || this.problems.length > 0 || this.#isMissed()) return false;
    const { unit, addresses } = this.#checked;
    return (
      isDeepStrictEqual(addresses, this.#network.watcher.interfaces.addresses) &&
      unit.name === new DockerUnit(unit.root).name &&
      unit.sources.areUnchanged()
    );
  }

  /** Other hosts are spared the search for dockerd's process. */
  #isMissed(): boolean {
    return !this.#isConnected() && seemsStarted(this.#network.system.root);
  }

  async #check(): Promise<void> {
    const { environment, root } = this.#network.system;
    const { addresses } = this.#network.watcher.interfaces;
    const unit = new DockerUnit(root);
    this.#next = await readNextStart(unit, environment);
    this.#problems = await readStartProblems({ unit, addresses, environment });
    this.#checked = { unit, addresses };
    this.#socketProblems = this.#isMissed() ? await otherSocketProblems(engineSocket(environment), root) : [];
    this.#log.update(this.problems);
  }
}
