/**
 * Reads what is on the disk of this host: the data directory, the membership, the leases that the data plane knew last,
 * and subnet.env. Changes nothing. The host's key is read only to learn the node id.
 */
import { X509Certificate } from 'node:crypto';
import { constants } from 'node:fs';
import { access, stat, statfs } from 'node:fs/promises';
import { join } from 'node:path';
import { loadIdentity } from '../../cluster/certificates/identity.ts';
import { type KnownMember, loadClusterFile } from '../../cluster/cluster-file.ts';
import { LEASE_CACHE_FILE, type LeaseCache, readLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import type { NodeRecord } from '../../cluster/state/leases/node-record.ts';
import { isSystemError, TsflannelError } from '../../lib/errors.ts';
import { parseEnvFile, readSubnetFile, SUBNET_FILE_COPY } from '../../runtime/startup/subnet-file.ts';
import { isForeignSubnetFile } from '../../runtime/startup/subnet-file-owner.ts';
import type { DiskRecord, MembershipRecord, Part, SubnetFileRecord } from './host-record.ts';

const PERMISSIONS = 0o7777;
const VALUE_CHARS_MAX = 256;

export async function readDisk(dataDir: string): Promise<Part<DiskRecord>> {
  try {
    const { mode, uid } = await stat(dataDir);
    const { bavail, blocks, bsize } = await statfs(dataDir);
    const readOnly = await access(dataDir, constants.W_OK).then(
      () => false,
      (error: unknown) => isSystemError(error, 'EROFS'),
    );
    const [freeBytes, sizeBytes] = [bavail * bsize, blocks * bsize];
    return { value: { mode: mode & PERMISSIONS, uid, readOnly, freeBytes, sizeBytes } };
  } catch (error) {
    if (isSystemError(error, 'ENOENT')) return { unknown: `there is no ${dataDir}` };
    return { unknown: `cannot access ${dataDir} (${codeOf(error)})` };
  }
}

interface MembershipFound {
  readonly record: MembershipRecord;
  /** The last known addresses of other members. */
  readonly known: readonly KnownMember[];
}

export async function readMembership(dataDir: string): Promise<MembershipFound> {
  try {
    const file = await loadClusterFile(dataDir);
    const identity = await loadIdentity(dataDir);
    const nodeId = identity?.nodeId ?? null;
    if (file === null) return { record: { state: 'none', nodeId }, known: [] };
    if (file.state === 'unfinished')
      return { record: { state: 'unfinished', command: file.command }, known: [] };
    if (nodeId === null) return { record: { state: 'unreadable', reason: noIdentity(dataDir) }, known: [] };
    const { validFrom, validTo } = new X509Certificate(file.nodeCert);
    const record: MembershipRecord = {
      state: 'member',
      clusterId: file.clusterId,
      epoch: file.epoch,
      certifiedFrom: new Date(validFrom).toISOString(),
      certifiedUntil: new Date(validTo).toISOString(),
      nodeId,
    };
    return { record, known: file.known.filter((member) => member.nodeId !== nodeId) };
  } catch (error) {
    const reason =
      error instanceof TsflannelError
        ? error.refusal.text
        : `Cannot read the cluster membership file in ${dataDir} (${codeOf(error)}).`;
    return { record: { state: 'unreadable', reason }, known: [] };
  }
}

export function membershipOfNode({ nodeId }: NodeRecord): MembershipFound {
  return { record: { state: 'kubernetes', nodeId }, known: [] };
}

function noIdentity(dataDir: string): string {
  return `${dataDir} has a cluster membership file, but the identity of this host (identity.json) is missing.`;
}

/** The leases in dataplane.json; null if the file is missing, damaged, or from another host. */
export async function readSnapshot(
  dataDir: string,
  membership: MembershipRecord,
): Promise<LeaseCache['snapshot'] | null> {
  const cache = await readLeaseCache(join(dataDir, LEASE_CACHE_FILE)).catch(() => undefined);
  if (cache === undefined) return null;
  if (membership.state === 'member' && cache.nodeId !== membership.nodeId) return null;
  return cache.snapshot;
}

export async function readSubnetFileRecord(
  path: string,
  dataDir: string,
  snapshot: LeaseCache['snapshot'] | null,
): Promise<SubnetFileRecord> {
  const copy = await readSubnetFile(join(dataDir, SUBNET_FILE_COPY)).catch(() => undefined);
  const claim = { texts: [copy], networks: [snapshot?.config.Network, snapshot?.config.IPv6Network] };
  if (await isForeignSubnetFile(path, claim).catch(() => false))
    return { path, exists: true, isForeign: true, variables: {} };
  const text = await readSubnetFile(path).catch(() => undefined);
  const variables = [...parseEnvFile(text ?? '')]
    .filter(([name]) => name.startsWith('FLANNEL_'))
    .map(([name, value]) => [name, value.slice(0, VALUE_CHARS_MAX)]);
  return { path, exists: text !== undefined, variables: Object.fromEntries(variables) };
}

function codeOf(error: unknown): string {
  return isSystemError(error) ? error.code : String(error);
}
