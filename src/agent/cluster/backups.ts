/**
 * Keeps copies of the cluster's state on the disk of each host, in the file format of `snapshot save`, in case all
 * databases are lost. A copy is made soon after the start, after changes of members, leases or configuration, before a
 * change that a user may want to undo, and once a day. The newest 24 stay, ordered by epoch (which each cluster
 * recovery raises) and log index because clocks may be wrong.
 */

import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { RaftStatus } from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { type ClusterTime, subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { encodeSnapshotFile } from '../../cluster/state/snapshot-file.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { Worker } from '../../lib/async/worker.ts';
import { systemReason } from '../../lib/errors.ts';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';
import type { Log } from '../../lib/logging/log.ts';
import { BACKUP_FILE, byBackupAge } from '../membership/data-directory.ts';

/** The delay between a change and its backup, so that a burst of changes causes only one backup. */
const SETTLE_MS = 5_000;
/**
 * The minimum time between two backups that are caused by changes, so that a day of joins and leaves does not push out
 * all older backups.
 */
const SPACING_MS = 10 * 60_000;
const DAY_MS = 24 * 60 * 60_000;
const KEPT = 24;
const INDEX_DIGITS = 12;

/** The part of this host's replica from which backups are created. */
export interface BackupSource {
  readonly state: ClusterState | null;
  readonly clusterTime: ClusterTime;
  readonly raft: Pick<RaftStatus, 'term' | 'configuration'>;
  readonly counters: { readonly snapshotsInstalled: number };
  staleMs(): number;
  onChange(listener: () => void): void;
}

export interface BackupsOptions {
  /** The directory for the copies; created if it is missing. */
  readonly directory: string;
  readonly replica: BackupSource;
  readonly nodeId: NodeId;
  readonly log: Log;
}

export class Backups implements AsyncDisposable {
  readonly #options: BackupsOptions;
  readonly #worker: Worker;
  /** The fingerprint (`fingerprintOf`) of the state in the newest backup. */
  #fingerprint: string | null = null;
  #savedAtMs = Number.NEGATIVE_INFINITY;
  /** True while a backup is scheduled because the state has changed. */
  #isPlanned = false;
  /** The replica's state and count of installed snapshots at its last change. */
  #previous: { readonly state: ClusterState | null; readonly snapshots: number } = {
    state: null,
    snapshots: 0,
  };
  /** The state that the leader's snapshot has replaced; null once it is backed up. */
  #replaced: ClusterState | null = null;

  constructor(options: BackupsOptions) {
    this.#options = options;
    this.#worker = new Worker({
      intervalMs: DAY_MS,
      retryMs: SPACING_MS,
      run: () => this.#save(),
      onError: (error) => {
        const { text, fix } = this.#problemOf(error);
        options.log.warn('backup-failed', text, { fix });
      },
    });
    options.replica.onChange(() => this.#follow());
    this.#follow();
  }

  get problem(): Problem | null {
    return this.#worker.error === null ? null : this.#problemOf(this.#worker.error);
  }

  /** The time since the state was last written, or found to be on the disk already; null before the first copy. */
  get ageMs(): number | null {
    return Number.isFinite(this.#savedAtMs) ? performance.now() - this.#savedAtMs : null;
  }

  /** Creates a backup now. Resolves even if the backup cannot be written; `problem` then has the reason. */
  take(): Promise<void> {
    return this.#worker.finish();
  }

  /** Writes a backup that is still scheduled, then stops. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#isPlanned) await this.#worker.finish();
    await this.#worker.close();
  }

  /**
   * Backs up the state that a snapshot from the only voter has just replaced. If that voter's disk was rolled back, the
   * replaced state may be the last copy of the lost changes, and the snapshot may arrive before the rollback is
   * detected.
   */
  #keepReplacedState(): void {
    const { state, counters, raft } = this.#options.replica;
    const previous = this.#previous;
    this.#previous = { state, snapshots: counters.snapshotsInstalled };
    if (previous.state === null || previous.snapshots === counters.snapshotsInstalled) return;
    if (raft.configuration.voters.length > 1) return;
    this.#replaced ??= previous.state;
    void this.take();
  }

  #follow(): void {
    this.#keepReplacedState();
    const { state } = this.#options.replica;
    if (this.#isPlanned || state === null || fingerprintOf(state) === this.#fingerprint) return;
    this.#isPlanned = true;
    this.#worker.wake(Math.max(SETTLE_MS, this.#savedAtMs + SPACING_MS - performance.now()));
  }

  async #save(): Promise<void> {
    this.#isPlanned = false;
    const { state } = this.#options.replica;
    if (state === null) return;
    if (this.#replaced !== null) {
      await this.#write(this.#replaced);
      this.#replaced = null;
    }
    await this.#write(state);
    this.#fingerprint = fingerprintOf(state);
    this.#savedAtMs = performance.now();
  }

  async #write(state: ClusterState): Promise<void> {
    const { directory, replica, nodeId } = this.#options;
    const entries = await readdir(directory).catch((): string[] => []); // the write creates the directory
    const names = entries.filter((name) => BACKUP_FILE.test(name)).sort(byBackupAge);
    const index = String(state.index).padStart(INDEX_DIGITS, '0');
    const name = `epoch-${state.epoch}-index-${index}.snapshot`;
    if (names.includes(name)) return;
    const { term, configuration } = replica.raft;
    const bytes = encodeSnapshotFile({
      savedBy: nodeId,
      savedAt: new Date().toISOString(),
      staleMs: replica.staleMs(),
      term,
      voters: configuration.voters,
      state: { ...state, time: replica.clusterTime },
    });
    await writeFileAtomic(join(directory, name), bytes, { mode: 0o600, parentMode: 0o700 });
    // Old copies are deleted only after the new one is on the disk.
    for (const old of [...names, name].sort(byBackupAge).slice(0, -KEPT))
      await rm(join(directory, old), { force: true });
    this.#options.log.debug('backup-written', `Backed up the cluster state to ${join(directory, name)}.`, {
      index,
    });
  }

  #problemOf(error: unknown): Problem {
    return problem('backup-failed', { directory: this.#options.directory, reason: systemReason(error) });
  }
}

/**
 * A text that changes whenever a new backup is worthwhile. It covers members, leases, networks, services, ports and
 * configuration, but no timestamps.
 */
function fingerprintOf({
  epoch,
  configRevision,
  members,
  leases,
  reservations,
  networks,
  serviceAddresses,
  ports,
}: ClusterState): string {
  return JSON.stringify([
    epoch,
    configRevision,
    [...members.values()].map((one) => [one.nodeId, one.replicaId, one.wantsVoter, one.drained]),
    [...leases.values()].map((lease) => [lease.nodeId, lease.state, ...subnetsOf(lease)]),
    [...reservations],
    networks,
    ports,
    serviceAddresses.map(({ network, name, address }) => [network, name, address]),
  ]);
}
