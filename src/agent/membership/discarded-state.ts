/**
 * Keeps the state of a database that is about to be replaced, because it may hold changes that no other host has. The file
 * is a snapshot beside the regular backups, which do not push it out.
 */
import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { replay, StorageDamagedError, surveySurvivor } from '../../../raft/index.ts';
import { encodeSnapshotFile, type SnapshotFile } from '../../cluster/state/snapshot-file.ts';
import { ClusterStateMachine } from '../../cluster/state/state-machine.ts';
import { afterDowntime } from '../../cluster/time/downtime.ts';
import { writeFileAtomic } from '../../lib/atomic-file.ts';
import type { StartOptions } from '../control/local-api.ts';
import { loadClock } from './clock-file.ts';
import { DISCARDED_FILE, dataFiles } from './data-directory.ts';
import type { StoredMember } from './life.ts';
import { openDatabase } from './replica-start.ts';

const KEPT = 8;

/** The state in this host's database; null if that is damaged or empty. */
export async function readOwnState(
  dataDir: string,
  { membership, identity }: StoredMember,
): Promise<SnapshotFile | null> {
  try {
    await using storage = await openDatabase(dataDir, membership);
    const survivor = surveySurvivor(await storage.load(), { discardUncommitted: false });
    const machine = new ClusterStateMachine();
    replay(survivor, machine);
    if (machine.state === null) return null;
    const { time } = await loadClock(dataDir, membership.clusterId);
    return {
      savedBy: identity.nodeId,
      savedAt: new Date().toISOString(),
      staleMs: 0,
      term: survivor.term,
      voters: survivor.configuration.voters,
      state: afterDowntime(machine.state, time),
    };
  } catch (error) {
    if (error instanceof StorageDamagedError) return null;
    throw error;
  }
}

/** Returns the path of the backup; null if there is no state to keep. */
export async function keepDiscardedState(
  { dataDir, log }: StartOptions,
  member: StoredMember,
): Promise<string | null> {
  const snapshot = await readOwnState(dataDir, member);
  if (snapshot === null) return null;
  const { backups } = dataFiles(dataDir);
  const { epoch, replicaId } = member.membership;
  const name = `discarded-epoch-${epoch}-replica-${replicaId}.snapshot`;
  const path = join(backups, name);
  await writeFileAtomic(path, encodeSnapshotFile(snapshot), { mode: 0o600, parentMode: 0o700 });
  const earlier = (await readdir(backups)).filter((other) => DISCARDED_FILE.test(other) && other !== name);
  const newestFirst = earlier.sort((a, b) => b.localeCompare(a, 'en', { numeric: true }));
  for (const old of newestFirst.slice(KEPT - 1)) await rm(join(backups, old), { force: true });
  log.info('state-kept', `The previous cluster state of this host is kept in ${path}.`);
  return path;
}
