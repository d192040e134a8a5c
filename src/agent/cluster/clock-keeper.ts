/**
 * Synchronises this host's copy of the cluster time with each new leader, and saves it to clock.json: after each
 * synchronisation, every ten minutes, and when the agent stops. None of this adds to the Raft log.
 */
import type { Replica } from '../../cluster/replica/replica.ts';
import { Worker } from '../../lib/async/worker.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { saveClock } from '../membership/clock-file.ts';

/**
 * The interval at which the time is synchronised and saved. It bounds the drift between hosts, and the running time
 * that is lost if a power cut also resets the wall clock.
 */
const INTERVAL_MS = 10 * 60_000;
const RETRY_MS = 1_000;

export function keepClock(replica: Replica, dataDir: string, clusterId: string, log: Log): AsyncDisposable {
  const { clock } = replica;
  const onError = reportTo(log, 'clock-not-saved', 'Cannot write the cluster time to clock.json.');
  const save = async (): Promise<void> => {
    // An estimate is not saved, because the next start would take it for a measurement.
    if (clock.reading.basis !== 'measured') return;
    await saveClock(dataDir, clusterId, () => clock.reading.time);
  };
  const worker: Worker = new Worker({
    intervalMs: INTERVAL_MS,
    retryMs: 60_000,
    onError,
    async run(signal) {
      const isSet = await clock.synchronize(signal).catch((error: unknown) => {
        if (error instanceof TsflannelError) return false;
        throw error;
      });
      if (!isSet && replica.raft.leader !== null) worker.wake(RETRY_MS);
      else await save();
    },
  });
  let leader = replica.raft.leader;
  replica.onChange(() => {
    if (replica.raft.leader === leader) return;
    leader = replica.raft.leader;
    if (leader !== null) worker.wake();
  });
  if (leader !== null) worker.wake();
  return {
    async [Symbol.asyncDispose]() {
      await worker.close();
      await save().catch(onError);
    },
  };
}
