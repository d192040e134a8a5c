/**
 * Tracks the running containers whose address is bound to a bridge port that is gone, so that no other host reaches them.
 * That is normal while a container ends. If it lasts, the runtime has probably not reported a restart.
 */
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { rethrow, Worker } from '../../../lib/async/worker.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { LocalContainer } from '../../catalog/local/local-container.ts';

type Container = Pick<LocalContainer, 'name' | 'pid'>;

/** How long a port must be gone before the runtime is asked again, and before the container is reported. */
const RECHECK_MS = 1_000;
const REPORT_MS = 5_000;

export class LostPorts implements AsyncDisposable {
  readonly #timer: Worker;
  #lost: ReadonlyMap<Ip, Container & { readonly sinceMs: number }> = new Map();
  /** The losses up to this time have caused a recheck. */
  #recheckedUntilMs = Number.NEGATIVE_INFINITY;

  /** `recheck` has the running containers inspected again. It is called once for each loss that lasts. */
  constructor(recheck: () => void) {
    this.#timer = new Worker({ run: async () => this.#recheckIfDue(recheck), onError: rethrow });
  }

  /** The name of the container at each address whose port has been gone for long enough to report it. */
  get names(): ReadonlyMap<Ip, string> {
    const nowMs = performance.now();
    const lasting = [...this.#lost].filter(([, { sinceMs }]) => nowMs - sinceMs >= REPORT_MS);
    return new Map(lasting.map(([address, { name }]) => [address, name]));
  }

  get problems(): readonly Problem[] {
    const containers = [...new Set(this.names.values())].sort();
    return containers.length === 0 ? [] : [problem('container-port-gone', { containers })];
  }

  /** Takes all containers whose port is gone now. */
  update(containers: ReadonlyMap<Ip, Container>): void {
    const entries = [...containers].map(([address, { name, pid }]) => {
      const known = this.#lost.get(address);
      return [
        address,
        { name, pid, sinceMs: known?.pid === pid ? known.sinceMs : performance.now() },
      ] as const;
    });
    this.#lost = new Map(entries);
    if (this.#lost.size > 0) this.#timer.wake(RECHECK_MS);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#timer.close();
  }

  #recheckIfDue(recheck: () => void): void {
    const times = [...this.#lost.values()].map(({ sinceMs }) => sinceMs);
    const waitMs =
      Math.min(...times.filter((ms) => ms > this.#recheckedUntilMs)) + RECHECK_MS - performance.now();
    if (waitMs > 0) this.#timer.wake(waitMs);
    else {
      this.#recheckedUntilMs = performance.now();
      recheck();
    }
  }
}
