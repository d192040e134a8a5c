/** Reads the agent's state regularly, and soon after an election, so that the log has what `status` would show. */
import type { ReplicaId } from '../../../raft/index.ts';
import type { AgentState } from '../../diagnose/status/agent-state.ts';
import { assess } from '../../diagnose/status/health.ts';
import { untilAborted } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type ProcessLog, reportTo } from '../../lib/logging/log.ts';
import { CONFIRM_MS, StatusLog } from './status-log.ts';

const INTERVAL_MS = 10_000;
const ELECTION_MS = 500;

export class StatusWatch {
  readonly #worker: Worker;
  #leader: ReplicaId | null = null;

  constructor(read: () => Promise<AgentState>, log: ProcessLog) {
    const statusLog = new StatusLog(log);
    this.#worker = new Worker({
      run: async (signal) => {
        const state = await untilAborted(read(), signal);
        if (state === undefined) return;
        statusLog.update(assess(state).problems, state.raft);
        if (statusLog.hasUnconfirmed) this.#worker.wake(CONFIRM_MS);
      },
      intervalMs: INTERVAL_MS,
      retryMs: INTERVAL_MS,
      onError: reportTo(log, 'status-check-failed', 'Cannot check this host for problems.'),
    });
  }

  noteLeader(leader: ReplicaId | null): void {
    if (leader !== this.#leader) this.#worker.wake(ELECTION_MS);
    this.#leader = leader;
  }

  close(): Promise<void> {
    return this.#worker.close();
  }
}
