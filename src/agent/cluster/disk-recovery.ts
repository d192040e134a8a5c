/**
 * Keeps an agent running while its disk takes no writes. Raft has stopped the replica at the failed write, so it
 * acknowledges nothing. The halted replica keeps its sessions. Once there is room, a new one starts from what
 * is on the disk, exactly as after a restart of the agent. Meanwhile routes stay as they were last known.
 *
 * A replica also halts if the leader's log contradicts its own committed entries. It is restarted in the same way, once
 * that leader is disconnected.
 */
import { statfs } from 'node:fs/promises';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { Halt } from '../../cluster/replica/halt.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import { STALL_SECONDS } from '../../cluster/replica/stall-watch.ts';
import { Worker } from '../../lib/async/worker.ts';
import { reportTo } from '../../lib/logging/log.ts';
import { loadMembershipFiles } from '../membership/data-directory.ts';
import type { HostResources } from '../membership/host-resources.ts';
import { requireMember } from '../membership/membership-state.ts';
import { resumeMember, type StartedMember } from '../membership/replica-start.ts';
import { DiskFault } from './disk-fault.ts';

const RETRY_MS = 2_000;
/** The free space needed to restart the replica. With less it would fail again at once, perhaps after winning an election. */
const FREE_BYTES_MIN = 1 << 20;

interface DiskRecoveryOptions {
  readonly resources: HostResources;
  readonly contacts: StartedMember['contacts'];
  readonly replica: () => Replica | null;
  /** Closes the parts that need a running replica. Idempotent. */
  readonly detach: () => Promise<void>;
  readonly attach: (member: StartedMember) => void;
}

export class DiskRecovery {
  readonly #options: DiskRecoveryOptions;
  readonly #worker: Worker;
  #fault: DiskFault | null = null;

  constructor(options: DiskRecoveryOptions) {
    this.#options = options;
    const onError = reportTo(
      options.resources.start.log,
      'replica-failed',
      'Cannot restart the Raft replica.',
    );
    this.#worker = new Worker({ run: () => this.#restart(), retryMs: RETRY_MS, onError });
  }

  get problem(): Problem | null {
    const { dataDir } = this.#options.resources.start;
    if (this.#fault !== null) return problem('disk-unwritable', { dataDir, reason: this.#fault.reason });
    const isStalled = this.#options.replica()?.halted?.kind === 'stalled';
    return isStalled ? problem('disk-stalled', { dataDir, seconds: STALL_SECONDS }) : null;
  }

  begin(fault: DiskFault): void {
    this.#fault = fault;
    this.#worker.wake();
  }

  /**
   * Restarts a replica that has halted because a leader's log contradicts its own, once that leader is disconnected.
   * The remaining voters may need the replica for their quorum.
   */
  restartAfterConflict(replica: Replica): void {
    const check = (): void => {
      if (replica.conflictWith !== null && !replica.reachesAgent(replica.conflictWith)) this.#worker.wake();
    };
    replica.sessions.onChange(check);
    replica.onChange(check);
  }

  close(): Promise<void> {
    return this.#worker.close();
  }

  async #restart(): Promise<void> {
    const { resources, contacts, detach, attach } = this.#options;
    const { dataDir, log } = resources.start;
    const fault = this.#fault;
    const former = this.#options.replica();
    if (fault === null && former?.halted?.kind !== 'diverged') return;
    const halt: Halt = fault === null ? { kind: 'diverged' } : { kind: 'disk', reason: fault.reason };
    await Promise.all([former?.halt(halt), detach()]);
    const { bfree, bsize } = await statfs(dataDir);
    if (bfree * bsize < FREE_BYTES_MIN) return this.#worker.wake(RETRY_MS);
    const member = await resumeMember(
      resources,
      requireMember(await loadMembershipFiles(dataDir)),
      contacts,
      former,
    );
    if (member.replica instanceof DiskFault) return this.#worker.wake(RETRY_MS);
    await former?.close(); // it is still open if the database has turned out to be damaged
    // Keep a newer fault: the new replica may have failed already, and the next `#restart` then closes it.
    if (this.#fault === fault) this.#fault = null;
    if (fault !== null) log.info('disk-recovered', `The data directory ${dataDir} can be written again.`);
    attach(member);
  }
}
