/**
 * Keeps an agent running while its disk takes no writes. Raft has stopped the replica at the failed write, so it
 * acknowledges nothing. The replica is closed, and started again from what is on the disk once there is room, exactly as
 * after a restart of the agent. Meanwhile routes and DNS stay as they were last known.
 */
import { cp, mkdir, rm, statfs } from 'node:fs/promises';
import { join } from 'node:path';
import { LevelStorage, replay, surveySurvivor } from '../../raft/index.ts';
import { problem } from '../api/problems/catalogue.ts';
import type { Problem } from '../api/status.ts';
import type { Membership } from '../cluster/cluster-file.ts';
import type { ClusterState } from '../cluster/state/state.ts';
import { ClusterStateMachine } from '../cluster/state/state-machine.ts';
import { reportTo } from '../lib/log.ts';
import { Worker } from '../lib/worker.ts';
import type { Directories } from './control/local-api.ts';
import { DiskFault } from './disk-fault.ts';
import { databasePath, loadLife } from './membership/data-directory.ts';
import type { HostResources } from './membership/host-resources.ts';
import { requireMember } from './membership/life.ts';
import { resumeMember, type StartedMember } from './membership/replica-start.ts';

const RETRY_MS = 2_000;
/** With less room a replica would fail again at once, perhaps after winning an election. */
const FREE_BYTES_MIN = 1 << 20;

interface DiskRecoveryOptions {
  readonly resources: HostResources;
  readonly contacts: StartedMember['contacts'];
  /** Closes the replica and the parts that use it. Idempotent. */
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
    return this.#fault && problem('disk-unwritable', { dataDir, reason: this.#fault.reason });
  }

  begin(fault: DiskFault): void {
    this.#fault = fault;
    this.#worker.wake();
  }

  close(): Promise<void> {
    return this.#worker.close();
  }

  async #restart(): Promise<void> {
    const { resources, contacts, detach, attach } = this.#options;
    const { dataDir, log } = resources.start;
    const fault = this.#fault;
    await detach();
    const { bfree, bsize } = await statfs(dataDir);
    if (bfree * bsize < FREE_BYTES_MIN) return this.#worker.wake(RETRY_MS);
    const member = await resumeMember(resources, requireMember(await loadLife(dataDir)), contacts);
    if (member.replica instanceof DiskFault) return this.#worker.wake(RETRY_MS);
    // The new replica may have failed already, and the next run then closes it.
    if (this.#fault === fault) this.#fault = null;
    log.info('disk-recovered', `The data directory ${dataDir} can be written again.`);
    attach(member);
  }
}

/** The committed state in a database that cannot be written. Reads a copy, because LevelDB writes when it opens. */
export async function readStoredState(
  { dataDir, runDir }: Directories,
  { clusterId, epoch, replicaId }: Membership,
): Promise<ClusterState | null> {
  const copy = join(runDir, 'database-copy');
  const remove = (): Promise<void> => rm(copy, { recursive: true, force: true });
  await remove();
  await using _ = { [Symbol.asyncDispose]: remove };
  await mkdir(copy, { mode: 0o700 });
  await cp(databasePath(dataDir, epoch), copy, { recursive: true });
  await using storage = await LevelStorage.open(copy, { cluster: clusterId, replica: replicaId });
  const machine = new ClusterStateMachine();
  replay(surveySurvivor(await storage.load(), { discardUncommitted: true }), machine);
  return machine.state;
}
