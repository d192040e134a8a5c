/**
 * `cluster.json`, the membership of this host: its cluster, epoch and replica id, its certificate, and the addresses of
 * the voters. The file is `unfinished` from before the first step of `init` or `join` that another host can see until
 * after the last one, so that an interrupted command resumes with the same ids.
 *
 * Beside it are the files of one epoch: the Raft database, and `ca.key`, the CA key, which only voters have and which is
 * never in the log. Those of the first epoch have no number in their names, those of a later one do. So a recovery can
 * make a new epoch beside the old one and switch to it by replacing cluster.json.
 */
import { readdir, readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { type ReplicaId, toReplicaId } from '../../raft/core/types.ts';
import type { Endpoint } from '../../raft/index.ts';
import { writeFileAtomic } from '../config/atomic-file.ts';
import { EXIT, refuse, TsflannelError } from '../errors.ts';
import { type NodeId, toNodeId } from '../state/lease.ts';

/** A voter as this host last knew it: enough to find and recognise it before the log has arrived. */
export interface KnownMember {
  readonly replicaId: ReplicaId;
  readonly nodeId: NodeId;
  readonly endpoint: Endpoint;
}

/** An `init` or `join` that has begun and not ended. Its repetition uses the same request id. */
export interface UnfinishedMembership {
  readonly state: 'unfinished';
  readonly command: 'init' | 'join';
  readonly clusterId: string;
  readonly requestId: string;
}

export interface Membership {
  readonly state: 'member';
  readonly clusterId: string;
  readonly epoch: number;
  readonly replicaId: ReplicaId;
  /** The certificate of the CA; PEM. */
  readonly caCert: string;
  readonly nodeCert: string;
  readonly known: readonly KnownMember[];
  /** True once `init` has told the user how to join. Until then a repeated `init` continues instead of refusing. */
  readonly announced: boolean;
}

export type ClusterFile = UnfinishedMembership | Membership;

export const FIRST_EPOCH = 1;

const FORMAT = 1;
export const CLUSTER_FILE = 'cluster.json';
/** Most known members accepted from untrusted input; no cluster has more members. */
const MAX_KNOWN_MEMBERS = 10_000;

/** Reads cluster.json. Null if there is no file: this host is in no cluster. Throws TsflannelError if it is damaged. */
export async function loadClusterFile(dataDir: string): Promise<ClusterFile | null> {
  const text = await readIfThere(join(dataDir, CLUSTER_FILE));
  if (text === null) return null;
  const file = parseClusterFile(text);
  if (file === undefined) throw damaged(join(dataDir, CLUSTER_FILE));
  return file;
}

export async function saveClusterFile(dataDir: string, file: ClusterFile): Promise<void> {
  await writeFileAtomic(join(dataDir, CLUSTER_FILE), `${JSON.stringify({ format: FORMAT, ...file })}\n`, {
    mode: 0o600,
  });
}

let lastChange: Promise<void> = Promise.resolve();

/** Changes the stored membership, one change after the other. Does nothing on a host that has left the cluster. */
export async function changeMembership(
  dataDir: string,
  change: (membership: Membership) => Membership,
): Promise<void> {
  const mine = lastChange.then(async () => {
    const file = await loadClusterFile(dataDir);
    if (file?.state === 'member') await saveClusterFile(dataDir, change(file));
  });
  lastChange = mine.catch(() => undefined);
  await mine;
}

export async function removeClusterFile(dataDir: string): Promise<void> {
  await rm(join(dataDir, CLUSTER_FILE), { force: true });
}

export async function loadCaKey(dataDir: string, epoch: number): Promise<string | null> {
  return await readIfThere(caKeyFile(dataDir, epoch));
}

/** Stores the CA key. Null deletes it, because a host that does not vote any more must not be able to sign. */
export async function saveCaKey(dataDir: string, epoch: number, caKey: string | null): Promise<void> {
  const path = caKeyFile(dataDir, epoch);
  if (caKey === null) await rm(path, { force: true });
  else await writeFileAtomic(path, caKey, { mode: 0o600 });
}

function caKeyFile(dataDir: string, epoch: number): string {
  return join(dataDir, `${ofEpoch('ca', epoch)}.key`);
}

/** The name of a file of this epoch: `raft` or `ca` for the first epoch, `raft-2` or `ca-2` for the second. */
export function ofEpoch(stem: 'raft' | 'ca', epoch: number): string {
  return epoch === FIRST_EPOCH ? stem : `${stem}-${epoch}`;
}

/** Matches the files that belong to one epoch, and captures its number. A `ca.crt` beside them is somebody else's. */
export const EPOCH_FILE: RegExp = /^(?:raft(?:-(\d+))?(?:\.replica|\.damaged-\d+)?|ca(?:-(\d+))?\.key)$/;

/** Removes the files of all epochs but `kept`; null removes them all. The directory may be missing. */
export async function removeOtherEpochs(dataDir: string, kept: number | null): Promise<void> {
  for (const name of await readdir(dataDir).catch(() => [])) {
    const match = EPOCH_FILE.exec(name);
    if (match === null || Number(match[1] ?? match[2] ?? FIRST_EPOCH) === kept) continue;
    await rm(join(dataDir, name), { recursive: true, force: true });
  }
}

async function readIfThere(path: string): Promise<string | null> {
  try {
    return await readFile(path, 'utf8');
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return null;
    throw error;
  }
}

/** Parses cluster.json; undefined unless the text is exactly what saveClusterFile writes. */
export function parseClusterFile(text: string): ClusterFile | undefined {
  try {
    const value: unknown = JSON.parse(text);
    if (!isRecord(value) || value['format'] !== FORMAT) return undefined;
    return value['state'] === 'member' ? parseMembership(value) : parseUnfinished(value);
  } catch {
    return undefined;
  }
}

function parseUnfinished(value: Record<string, unknown>): UnfinishedMembership | undefined {
  const { state, command, clusterId, requestId } = value;
  if (state !== 'unfinished' || (command !== 'init' && command !== 'join')) return undefined;
  if (typeof clusterId !== 'string' || typeof requestId !== 'string') return undefined;
  return { state, command, clusterId, requestId };
}

function parseMembership(value: Record<string, unknown>): Membership | undefined {
  const { clusterId, epoch, replicaId, caCert, nodeCert, known, announced } = value;
  if (typeof clusterId !== 'string' || typeof caCert !== 'string' || typeof nodeCert !== 'string')
    return undefined;
  const members = parseKnownMembers(known);
  if (typeof epoch !== 'number' || !isReplicaId(replicaId) || members === undefined) return undefined;
  if (typeof announced !== 'boolean') return undefined;
  return {
    state: 'member',
    clusterId,
    epoch,
    replicaId: toReplicaId(replicaId),
    caCert,
    nodeCert,
    known: members,
    announced,
  };
}

/** Parses a list of known members; undefined if any is invalid. The answer to a join names the voters in this form too. */
export function parseKnownMembers(value: unknown): KnownMember[] | undefined {
  if (!Array.isArray(value) || value.length > MAX_KNOWN_MEMBERS) return undefined;
  const members = value.map(parseKnownMember);
  return members.every((member) => member !== undefined) ? members : undefined;
}

function parseKnownMember(value: unknown): KnownMember | undefined {
  if (!isRecord(value) || !isRecord(value['endpoint'])) return undefined;
  const { host, port } = value['endpoint'];
  const { replicaId, nodeId } = value;
  if (typeof host !== 'string' || typeof port !== 'number' || port < 1 || port > 65_535) return undefined;
  if (!isReplicaId(replicaId) || typeof nodeId !== 'string' || !/^[0-9a-f]{32}$/.test(nodeId))
    return undefined;
  return { replicaId: toReplicaId(replicaId), nodeId: toNodeId(nodeId), endpoint: { host, port } };
}

export function isReplicaId(value: unknown): value is number {
  return typeof value === 'number' && Number.isSafeInteger(value) && value > 0;
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

function damaged(path: string): TsflannelError {
  return new TsflannelError(
    refuse(
      'membership-damaged',
      EXIT.failed,
      `The record of this host's membership in ${path} cannot be read.`,
      'Restore the file from a backup, or run "tsflannel down --purge" and join again.',
    ),
  );
}
