/** Notices a disk whose writes hang. Such a disk reports no error, and Raft still responds to heartbeats. */
import type { RaftStorage } from '../../../raft/index.ts';

export const STALL_SECONDS = 5;
/** The disk fault of a replica whose write has taken longer than STALL_SECONDS. */
export const STALLED = 'writes to the disk hang';

/** Wraps a storage. Calls `onChange` when a write is overdue, and again when no write is overdue any more. */
export function watchForStalls(storage: RaftStorage, onChange: (isStalled: boolean) => void): RaftStorage {
  let overdue = 0;
  /** For each write in progress, a function that restarts its time unless it is overdue. */
  const restarts = new Set<() => void>();
  async function watch(write: Promise<void>): Promise<void> {
    // Counting ticks leaves out the time for which the whole process or machine was paused.
    let seconds = 0;
    const timer = setInterval(() => {
      seconds += 1;
      if (seconds !== STALL_SECONDS) return;
      overdue += 1;
      if (overdue === 1) onChange(true);
    }, 1_000).unref();
    const restart = (): void => {
      if (seconds >= STALL_SECONDS) return;
      seconds = 0;
      timer.refresh();
    };
    restarts.add(restart);
    // A write that fails in the end stays overdue: the disk has not recovered.
    await write.finally(() => {
      clearInterval(timer);
      restarts.delete(restart);
    });
    // Writes take turns, so the others have only been waiting for this one.
    for (const restartOther of restarts) restartOther();
    if (seconds < STALL_SECONDS) return;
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
    // A snapshot takes many writes, and nothing waits for it.
    stageSnapshot: (snapshot) => storage.stageSnapshot(snapshot),
    close: () => storage.close(),
    [Symbol.asyncDispose]: () => storage.close(),
  };
}
