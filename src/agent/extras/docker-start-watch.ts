/** Reads Docker's unit and daemon.json every minute and for each `status`, and keeps what they say of Docker's next start. */
import { ProblemLog } from '../../api/problems/problem-log.ts';
import type { Problem } from '../../api/status.ts';
import { settlesWithin } from '../../lib/deadline.ts';
import type { Log } from '../../lib/log.ts';
import { Worker } from '../../lib/worker.ts';
import { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { type NextStart, readNextStart } from '../../runtime/startup/next-start.ts';
import { readStartProblems } from '../../runtime/startup/start-problems.ts';
import type { HostNetwork } from '../network/host-network.ts';

const CHECK_MS = 60_000;
/** After this time `status` uses the previous result, because it must respond with a stalled disk too. */
const CATCH_UP_MS = 500;

export class DockerStartWatch implements AsyncDisposable {
  readonly #network: HostNetwork;
  readonly #log: ProblemLog;
  readonly #worker: Worker;
  #problems: readonly Problem[] = [];
  #next: NextStart | null = null;

  constructor(network: HostNetwork, log: Log) {
    this.#network = network;
    this.#log = new ProblemLog(log);
    const onError = (error: unknown): never => {
      throw error;
    };
    this.#worker = new Worker({ run: () => this.#check(), intervalMs: CHECK_MS, onError });
  }

  get problems(): readonly Problem[] {
    return this.#problems;
  }

  /** Null before the first check. */
  get next(): NextStart | null {
    return this.#next;
  }

  async catchUp(): Promise<void> {
    await settlesWithin(this.#worker.finish(), CATCH_UP_MS);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  async #check(): Promise<void> {
    const { environment, root } = this.#network.system;
    const unit = new DockerUnit(root);
    this.#next = await readNextStart(unit, environment);
    this.#problems = await readStartProblems({
      unit,
      addresses: this.#network.watcher.interfaces.addresses,
      environment,
    });
    this.#log.update(this.#problems);
  }
}
