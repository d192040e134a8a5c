/**
 * Remembers the last ephemeral holder of each slot (the number that selects a host's slices of named networks), for
 * slot-choice.ts. Each voter keeps its own records in cluster.json. Replicating the records would raise the cluster's
 * feature level, and so lock out the hosts that start from an older image.
 */

import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import type { SlotRecord } from '../cluster-file.ts';
import { PendingSave } from '../pending-save.ts';
import type { ClusterState } from '../state/state.ts';

/**
 * How long changes are collected before they are saved. The delay does no harm, because a host is removed
 * much later than it gets its slot.
 */
const GATHER_MS = 5_000;

interface RecordingReplica {
  readonly state: ClusterState | null;
  isVoter(): boolean;
  onChange(listener: () => void): void;
}

export class SlotRecords {
  readonly #bySlot: Map<number, SlotRecord>;
  #observed: Pick<ClusterState, 'slots' | 'members'> | null = null;
  readonly #pending = new PendingSave();

  constructor(stored: readonly SlotRecord[] = []) {
    this.#bySlot = new Map(stored.map((record) => [record.slot, record]));
  }

  get bySlot(): ReadonlyMap<number, SlotRecord> {
    return this.#bySlot;
  }

  observe({ slots, members }: ClusterState): void {
    if (slots === this.#observed?.slots && members === this.#observed.members) return;
    this.#observed = { slots, members };
    for (const [nodeId, slot] of slots) {
      const member = members.get(nodeId);
      if (member?.ephemeral === undefined) continue;
      // Keep a newer record, because a starting replica replays old states.
      if (member.replicaId <= (this.#bySlot.get(slot)?.replicaId ?? 0)) continue;
      this.#bySlot.set(slot, { slot, replicaId: member.replicaId, name: member.name });
      this.#pending.markChanged();
    }
  }

  /** Follows a voter's state and saves the records, until the result is disposed of. */
  keep(replica: RecordingReplica, dataDir: string, log: Log): AsyncDisposable {
    const onError = reportTo(log, 'slots-not-stored', 'Cannot save which slices the ephemeral hosts have.');
    const worker = new Worker({ run: () => this.#save(dataDir), onError });
    const follow = (): void => {
      if (replica.state !== null && replica.isVoter()) this.observe(replica.state);
      if (this.#pending.isDue) worker.wake(GATHER_MS);
    };
    replica.onChange(follow);
    follow();
    return {
      [Symbol.asyncDispose]: async () => {
        await worker.close();
        await this.#save(dataDir).catch(onError);
      },
    };
  }

  async #save(dataDir: string): Promise<void> {
    await this.#pending.save(dataDir, () => ({ slots: [...this.#bySlot.values()] }));
  }
}
