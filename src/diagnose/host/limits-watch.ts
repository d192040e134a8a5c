/**
 * Watches two limits that fail silently: the conntrack table, and systemd's descriptor store. systemd never
 * acknowledges a descriptor, so its count is queried once after each change.
 */
import type { Problem } from '../../api/status.ts';
import { Worker } from '../../lib/async/worker.ts';
import { readEnforcedDomain } from '../../linux/proc/selinux.ts';
import type { System } from '../../linux/system.ts';
import { descriptorStore, queryStore } from '../../linux/systemd/descriptor-store.ts';
import { conntrackProblems } from './conntrack.ts';
import { storeProblems } from './store-problems.ts';

/** For descriptors that were offered before this watch began. */
const FIRST_CHECK_MS = 30_000;
/** Descriptors come in bursts, and the first ones while the agent is busy starting. */
const SETTLE_MS = 1_000;

export class LimitsWatch {
  readonly #system: Pick<System, 'readConntrackUsage'>;
  readonly #worker: Worker;
  #hasStoreChanged = true;
  #storeProblems: readonly Problem[] = [];

  constructor(system: Pick<System, 'readConntrackUsage'>) {
    this.#system = system;
    const onError = (error: unknown): never => {
      throw error;
    };
    this.#worker = new Worker({ run: (signal) => this.#checkStore(signal), onError });
    this.#worker.wake(FIRST_CHECK_MS);
    descriptorStore.onChange = () => {
      this.#hasStoreChanged = true;
      this.#worker.wake(SETTLE_MS);
    };
  }

  /** Reads conntrack again, because its table can fill within seconds. */
  get problems(): readonly Problem[] {
    return [...conntrackProblems(this.#system.readConntrackUsage()), ...this.#storeProblems];
  }

  async close(): Promise<void> {
    descriptorStore.onChange = null;
    await this.#worker.close();
  }

  async #checkStore(signal: AbortSignal): Promise<void> {
    this.#hasStoreChanged = false;
    const { offered } = descriptorStore;
    const store = offered === 0 ? null : await queryStore(signal);
    const domain = store === null ? null : await readEnforcedDomain();
    // The counts are of different moments, and another check is due.
    if (this.#hasStoreChanged) return;
    this.#storeProblems = store === null ? [] : storeProblems(store, offered, domain);
  }
}
