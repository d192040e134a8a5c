/** The data directory of a host: the names of its files, its lock, and the membership that it holds. */

import { mkdir, open, readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { IDENTITY_FILE, loadIdentity } from '../../cluster/certificates/identity.ts';
import {
  CLUSTER_FILE,
  EPOCH_FILE,
  loadClusterFile,
  ofEpoch,
  removeClusterFile,
  removeOtherEpochs,
} from '../../cluster/cluster-file.ts';
import { RECEIVED_LISTS_FILE } from '../../cluster/lists/saved-lists.ts';
import { COPY_MARK_FILE } from '../../cluster/recovery/marks.ts';
import { APPLIED_COMMANDS_FILE } from '../../cluster/replica/applied-commands-file.ts';
import { LEASE_CACHE_FILE } from '../../cluster/state/leases/lease-cache.ts';
import { AGENT_OPTIONS_FILE, SHORTCUT_OPTION_FILE } from '../../config/agent-options.ts';
import { SETUP_FILE } from '../../config/setup-record.ts';
import { INTERFACE_FILE } from '../../dataplane/interface/last-interface.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { tryLock } from '../../linux/syscalls/flock.ts';
import { CNI_RECORD_FILE } from '../../runtime/cni/applied.ts';
import { FORMER_SUBNETS_FILE } from '../../runtime/networks/held-subnets.ts';
import { MANAGED_NETWORK_FILE } from '../../runtime/networks/network-marker.ts';
import { SUBNET_FILE_COPY } from '../../runtime/startup/subnet-file.ts';
import type { MembershipFiles } from './membership-state.ts';

export const LOCK_FILE = 'lock';
/** Matches the file names in the directory `backups`, and captures the epoch and the log index. */
export const BACKUP_FILE = /^epoch-(\d+)-index-(\d{12})\.snapshot$/;
/** Matches the files in `backups` that hold a cluster state which a recovery or `rejoin` has replaced. */
export const DISCARDED_FILE = /^(discarded-epoch-\d+-replica-\d+)(?:-index-\d+)?\.snapshot$/;

export function dataFiles(dataDir: string) {
  return {
    /** The options that the user gave, stored so that later starts need not repeat them. */
    options: join(dataDir, AGENT_OPTIONS_FILE),
    shortcutOption: join(dataDir, SHORTCUT_OPTION_FILE),
    /** How `init` or `join` was called. */
    setup: join(dataDir, SETUP_FILE),
    /** The name of the interface that the agent chose itself, so that it finds the same one again. */
    iface: join(dataDir, INTERFACE_FILE),
    /** The cached leases, from which the data plane starts when the database is not available. */
    leaseCache: join(dataDir, LEASE_CACHE_FILE),
    /** The subnets that this host had when it left its cluster. */
    formerSubnets: join(dataDir, FORMER_SUBNETS_FILE),
    /** A copy of subnet.env that survives a reboot, for a Docker that starts without an agent. */
    subnetFileCopy: join(dataDir, SUBNET_FILE_COPY),
    /** The private WireGuard key of a host that was taken over from flannel. */
    flannelKey: join(dataDir, 'flannel-wireguard.key'),
    /** Present if this data directory was found to be a copy of that of a running host. */
    copyMarker: join(dataDir, COPY_MARK_FILE),
    /** Present while Docker may have networks that the agent created. */
    dockerNetworks: join(dataDir, 'docker-networks'),
    /** Present while the agent is to recreate the Docker network `tsflannel`. */
    managedNetwork: join(dataDir, MANAGED_NETWORK_FILE),
    /** Present while the agent is to keep the CNI configuration. */
    cni: join(dataDir, CNI_RECORD_FILE),
    /** A checkpoint of the cluster time. */
    clock: join(dataDir, 'clock.json'),
    /** The index and time of the commands that this host has applied as a voter. */
    appliedCommands: join(dataDir, APPLIED_COMMANDS_FILE),
    /** The connections that policies have denied on this host. */
    denials: join(dataDir, 'denials.json'),
    /** The owners of this host's container addresses, and the hosts that may know an earlier owner. */
    addresses: join(dataDir, 'addresses.json'),
    /** The other hosts' container lists that the log may lack. */
    receivedLists: join(dataDir, RECEIVED_LISTS_FILE),
    /** Which labels the containers have from their images. It outlasts the membership, as they may. */
    imageLabels: join(dataDir, 'image-labels.json'),
    /** The bridges of Compose projects with limited egress, and the connections that `--egress` has denied. */
    egress: join(dataDir, 'egress.json'),
    /** The restricted networks of this host. It outlasts the membership, as their containers may. */
    restrictions: join(dataDir, 'restrictions.json'),
    /** The directory with the last known containers of each host. */
    lastLists: join(dataDir, 'last-containers'),
    /** The directory with copies of the cluster's state. */
    backups: join(dataDir, 'backups'),
  };
}

/** Orders the names of backups, the oldest first. */
export function byBackupAge(a: string, b: string): number {
  const [epochA = 0, indexA = 0] = BACKUP_FILE.exec(a)?.slice(1).map(Number) ?? [];
  const [epochB = 0, indexB = 0] = BACKUP_FILE.exec(b)?.slice(1).map(Number) ?? [];
  return epochA - epochB || indexA - indexB;
}

/** The directory of the Raft database of one epoch. Each recovery of the cluster starts a new epoch. */
export function databasePath(dataDir: string, epoch: number): string {
  return join(dataDir, ofEpoch('raft', epoch));
}

/**
 * Locks the data directory by flock(2), so that only one process uses it, and creates it (0700) if it is missing. Throws
 * TsflannelError (exit 7) if another process holds the lock. LevelDB's own lock is not enough: it is a POSIX lock, which a
 * process loses when it opens the database a second time and fails.
 */
export async function lockDirectory(dataDir: string): Promise<AsyncDisposable> {
  await mkdir(dataDir, { recursive: true, mode: 0o700 });
  const path = join(dataDir, LOCK_FILE);
  const file = await open(path, 'a', 0o600).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'EROFS') throw error;
    // An agent also runs on a read-only disk, and flock needs no write access.
    return open(path, 'r').catch(() => Promise.reject(error));
  });
  if (tryLock(file) === 'locked') return file;
  await file.close();
  throw TsflannelError.of(
    'directory-in-use',
    EXIT.conflict,
    `The data directory ${dataDir} is in use by another tsflannel process.`,
    'A host runs one agent. Stop that one first ("systemctl stop tsflannel").',
  );
}

/**
 * Throws TsflannelError (exit 7) if a directory that tsflannel has never used holds a file with the name of one
 * that tsflannel would overwrite.
 */
export async function requireOwnDirectory(dataDir: string): Promise<void> {
  const names = await readdir(dataDir).catch((): string[] => []); // `lockDirectory` creates it, or reports the error
  // A failed `init` or `join` removes the identity, but leaves the lock file and maybe these files. So they count as
  // foreign only without a lock file.
  const plain = names.includes(LOCK_FILE) ? [] : [SUBNET_FILE_COPY, INTERFACE_FILE, LEASE_CACHE_FILE];
  const found = names.find((name) => EPOCH_FILE.test(name) || plain.includes(name));
  if (found === undefined || names.includes(IDENTITY_FILE) || names.includes(CLUSTER_FILE)) return;
  throw TsflannelError.of(
    'foreign-data-directory',
    EXIT.conflict,
    `The data directory ${dataDir} contains "${found}", which may belong ` +
      'to another program and would be overwritten.',
    'Choose another --data-dir, or move that entry elsewhere.',
  );
}

export async function loadMembershipFiles(dataDir: string): Promise<MembershipFiles> {
  return { dataDir, file: await loadClusterFile(dataDir), identity: await loadIdentity(dataDir) };
}

/**
 * Deletes the files that tie this host to its cluster. The identity stays, so the cluster recognises a host that joins
 * again.
 */
export async function forgetMembership(dataDir: string): Promise<void> {
  await removeClusterFile(dataDir);
  const files = dataFiles(dataDir);
  for (const path of [
    files.leaseCache,
    files.iface,
    files.flannelKey,
    files.copyMarker,
    files.clock,
    files.appliedCommands,
    files.denials,
    files.addresses,
    files.receivedLists,
    files.egress,
    files.setup,
  ])
    await rm(path, { force: true });
  await removeOtherEpochs(dataDir, null);
}
