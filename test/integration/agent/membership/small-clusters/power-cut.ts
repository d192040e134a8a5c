/**
 * A crash at a chosen entry of the log. A real one hits the moment between two given entries only now and
 * then.
 */
import { expect } from 'vitest';
import { toLogIndex } from '../../../../../raft/core/types.ts';
import type { RaftStorage } from '../../../../../raft/index.ts';
import { Replica } from '../../../../../src/cluster/replica/replica.ts';
import type { Machine } from './machine.ts';

const storages = new WeakMap<Replica, RaftStorage>();

/**
 * Lets a `PowerCut` find the disks of the replicas that start from now on. Returns a function that ends this.
 */
export function trackDisks(): () => void {
  const { start } = Replica;
  Replica.start = async (options) => {
    const replica = await start(options);
    storages.set(replica, options.storage);
    return replica;
  };
  return () => {
    Replica.start = start;
  };
}

function moment(): { readonly reached: Promise<void>; readonly reach: () => void } {
  let reach = (): void => undefined;
  const reached = new Promise<void>((resolve) => {
    reach = resolve;
  });
  return { reached, reach };
}

export class PowerCut {
  readonly #victims: Machine[] = [];
  readonly #deliveries: Promise<void>[] = [];
  readonly #cut = moment();

  /**
   * The host will crash, and its disk takes no entry after `last`. The write of a later one lasts until the
   * crash.
   */
  include(victim: Machine, last: number): void {
    const replica = victim.replica ?? expect.unreachable();
    const storage = storages.get(replica) ?? expect.unreachable('trackDisks was not called');
    const write = storage.write.bind(storage);
    const delivery = moment();
    if (replica.raft.last.index >= last) delivery.reach();
    this.#victims.push(victim);
    this.#deliveries.push(delivery.reached);

    storage.write = async (batch) => {
      const entries = batch.entries.filter(({ index }) => index <= last);
      const commit = toLogIndex(Math.min(batch.hardState.commit, last));
      const isWhole = entries.length === batch.entries.length && commit === batch.hardState.commit;
      if (isWhole) await write(batch);
      else if (entries.length > 0)
        await write({ ...batch, entries, hardState: { ...batch.hardState, commit } });
      if (!isWhole || entries.at(-1)?.index === last) delivery.reach();
      if (!isWhole) await this.#cut.reached;
    };
  }

  /**
   * The leader decides nothing more about the CA before the crash, because each decision begins with a read.
   */
  delayCaUpkeep(leader: Machine): void {
    const replica = leader.replica ?? expect.unreachable();
    const readBarrier = replica.readBarrier.bind(replica);
    replica.readBarrier = async (signal) => {
      await this.#cut.reached;
      await readBarrier(signal);
    };
  }

  /** Resolves when each disk has its last entry. */
  async delivery(): Promise<void> {
    await Promise.all(this.#deliveries);
  }

  /** No replica hands over its leadership, or acknowledges the write that it was waiting for. */
  async strike(): Promise<void> {
    const closed = Promise.all(this.#victims.map(({ replica }) => replica?.close()));
    // A replica stops its Raft node only after the turn in which it is closed.
    setImmediate(this.#cut.reach);
    await Promise.all([closed, ...this.#victims.map((victim) => victim.powerOff())]);
  }
}
