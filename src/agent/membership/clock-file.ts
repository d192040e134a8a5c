/**
 * clock.json: a checkpoint of the cluster time, from which the next agent continues. The log alone is not enough,
 * because the newest timestamp in a quiet cluster is up to a day old.
 */

import { readdir, readFile } from 'node:fs/promises';
import { uptime } from 'node:os';
import { join } from 'node:path';
import { type ClusterTime, clusterTime } from '../../cluster/state/leases/lease.ts';
import { decodeSnapshotFile, SNAPSHOT_FILE_BYTES_MAX } from '../../cluster/state/snapshot-file.ts';
import {
  type Checkpoint,
  type ClockReading,
  checkpointOf,
  HOST_CLOCKS,
  type HostClocks,
  NO_READING,
  readingSince,
} from '../../cluster/time/downtime.ts';
import { readFileBounded } from '../../lib/atomic-file.ts';
import { StateFile } from '../../lib/state-file.ts';
import { oneOf, openObject, type Parsed, string } from '../../lib/strict-json.ts';
import { BACKUP_FILE, byBackupAge, dataFiles } from './data-directory.ts';

const FORMAT = 1;
const BOOT_ID = '/proc/sys/kernel/random/boot_id';

const schema = openObject({ format: oneOf(FORMAT), clusterId: string, time: clusterTime, ...HOST_CLOCKS });

function clockFile(dataDir: string): StateFile<Parsed<typeof schema>> {
  return new StateFile(dataFiles(dataDir).clock, { schema, bytesMax: 4_096 });
}

/**
 * The present cluster time as far as this host's disk tells. Without a usable clock.json, as after an upgrade, it
 * follows from `fallback` or else from the newest backup. Never rejects.
 */
export async function loadClock(
  dataDir: string,
  clusterId: string,
  fallback: Checkpoint | null = null,
): Promise<ClockReading> {
  const checkpoint =
    (await readCheckpoint(dataDir, clusterId)) ?? fallback ?? (await newestBackup(dataDir, clusterId));
  return checkpoint === null ? NO_READING : readingSince(checkpoint, hostClocks(await readBootId()));
}

/** Writes a checkpoint. `now` is called at the moment at which the clocks of the host are read. */
export async function saveClock(dataDir: string, clusterId: string, now: () => ClusterTime): Promise<void> {
  const bootId = await readBootId();
  await clockFile(dataDir).write({ format: FORMAT, clusterId, time: now(), ...hostClocks(bootId) });
}

async function readCheckpoint(dataDir: string, clusterId: string): Promise<Checkpoint | null> {
  const file = await clockFile(dataDir)
    .read()
    .catch(() => null);
  return file?.clusterId === clusterId ? file : null;
}

async function newestBackup(dataDir: string, clusterId: string): Promise<Checkpoint | null> {
  const { backups } = dataFiles(dataDir);
  try {
    const name = (await readdir(backups))
      .filter((one) => BACKUP_FILE.test(one))
      .sort(byBackupAge)
      .at(-1);
    const bytes = name && (await readFileBounded(join(backups, name), SNAPSHOT_FILE_BYTES_MAX));
    const backup = bytes ? decodeSnapshotFile(bytes) : null;
    return backup?.state.clusterId === clusterId ? checkpointOf(backup) : null;
  } catch {
    return null; // a missing or damaged backup must not keep the agent from starting
  }
}

async function readBootId(): Promise<string> {
  return (await readFile(BOOT_ID, 'utf8').catch(() => '')).trim();
}

function hostClocks(bootId: string): HostClocks {
  const boot = bootId === '' ? null : { id: bootId, uptimeMs: Math.round(uptime() * 1_000) };
  return { wallMs: Date.now(), boot };
}
