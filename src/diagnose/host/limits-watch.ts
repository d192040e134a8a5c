/**
 * Watches two limits that fail silently: the conntrack table, and systemd's descriptor store. systemd does not confirm
 * that it has stored a descriptor, so the store's count is queried after each change.
 */

import type { Problem } from '../../api/status.ts';
import { readEnforcedDomain } from '../../linux/proc/selinux.ts';
import type { System } from '../../linux/system.ts';
import { descriptorStore, queryStore } from '../../linux/systemd/descriptor-store.ts';
import { PeriodicCheck } from '../periodic-check.ts';
import { conntrackProblems } from './conntrack.ts';
import { storeProblems } from './store-problems.ts';

/** The delay of the first check, which covers the descriptors that were offered before this watch began. */
const FIRST_CHECK_MS = 30_000;
/**
 * The delay of a check after a change. Descriptors come in bursts, and the first ones while the agent is busy
 * starting.
 */
const SETTLE_MS = 1_000;

export class LimitsWatch extends PeriodicCheck {
  readonly #system: Pick<System, 'readConntrackUsage'>;
  #hasStoreChanged = true;

  constructor(system: Pick<System, 'readConntrackUsage'>) {
    // No log is passed, because these problems' texts have counts, and each new count would be logged.
    super({});
    this.#system = system;
    this.wake(FIRST_CHECK_MS);
    descriptorStore.onChange = () => {
      this.#hasStoreChanged = true;
      this.wake(SETTLE_MS);
    };
    this.untilClosed(() => {
      descriptorStore.onChange = null;
    });
  }

  /** The problems of both limits. Conntrack is read on each call, because its table can fill within seconds. */
  override get problems(): readonly Problem[] {
    return [...conntrackProblems(this.#system.readConntrackUsage()), ...super.problems];
  }

  protected async find(signal: AbortSignal): Promise<readonly Problem[]> {
    this.#hasStoreChanged = false;
    const { offered } = descriptorStore;
    const store = offered === 0 ? null : await queryStore(signal);
    const domain = store === null ? null : await readEnforcedDomain();
    // The store changed during the query, so the counts cannot be compared. Keep the last result until the next check.
    if (this.#hasStoreChanged) return super.problems;
    return store === null ? [] : storeProblems(store, offered, domain);
  }
}
