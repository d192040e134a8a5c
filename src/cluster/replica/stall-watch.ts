/** Notices a disk whose writes hang. Such a disk reports no error, and Raft still responds to heartbeats. */
import type { RaftStorage } from '../../../raft/index.ts';

export const STALL_SECONDS = 5;
/**
 * The interval of the timer whose ticks measure a write's duration. Ticks are counted instead of time, so that neither a
 * paused process or machine nor a busy event loop makes a healthy disk look stalled.
 */
const TICK_MS = 100;
const STALL_TICKS: number = (STALL_SECONDS * 1_000) / TICK_MS;

/** Wraps a storage. Calls `onChange` when a write is overdue, and again when no write is overdue any more. */
export function watchForStalls(storage: RaftStorage, onChange: (isStalled: boolean) => void): RaftStorage {
  let overdue = 0;
  /** For each write in progress, a function that restarts the write's timer unless the write is already overdue. */
  const restarts = new Set<() => void>();
  async function watch(write: Promise<void>): Promise<void> {
    let ticks = 0;
    const timer = setInterval(() => {
      ticks += 1;
      if (ticks !== STALL_TICKS) return;
      overdue += 1;
      if (overdue === 1) onChange(true);
    }, TICK_MS).unref();
    const restart = (): void => {
      if (ticks >= STALL_TICKS) return;
      ticks = 0;
      timer.refresh();
    };
    restarts.add(restart);
    // A write that fails in the end stays overdue: the disk has not recovered.
    await write.finally(() => {
      clearInterval(timer);
      restarts.delete(restart);
    });
    // Restart the other writes' timers: writes run one at a time, so they have only been waiting for this
    // one.
    for (const restartOther of restarts) restartOther();
    if (ticks < STALL_TICKS) return;
    overdue -= 1;
    if (overdue === 0) onChange(false);
  }
  return {
    get position() {
      return storage.position;
    },
    load: () => storage.load(),
    write: (batch) => watch(storage.write(batch)),
    remember: (seen) => watch(storage.remember(seen)),
    // Not watched, because a snapshot takes many writes, and nothing waits for it.
    stageSnapshot: (snapshot) => storage.stageSnapshot(snapshot),
    close: () => storage.close(),
    [Symbol.asyncDispose]: () => storage.close(),
  };
}
