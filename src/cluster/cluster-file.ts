/**
 * cluster.json: this host's cluster, epoch and replica id, its certificate, and what it knows of other members. `init` and
 * `join` write the file as `unfinished` before their first step that another host can see, so that an interrupted
 * command resumes with the same ids.
 *
 * The files of an epoch are in the same directory: the Raft database, and on voters `ca.key`. From the second epoch on
 * their names include the epoch number. So a recovery can write a new epoch beside the old one, and switch to it by
 * replacing cluster.json.
 */
import { readdir, readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { BOND_MACS_MAX } from '../config/limits.ts';
import { type Serial, serial } from '../lib/async/serial.ts';
import { EXIT, isSystemError, TsflannelError } from '../lib/errors.ts';
import { writeFileAtomic } from '../lib/files/atomic-file.ts';
import { parseMac } from '../lib/net/mac.ts';
import {
  boolean,
  canonical,
  Fields,
  flag,
  integer,
  ip,
  list,
  number,
  oneOf,
  openObject,
  optional,
  type Parsed,
  parseJsonBytes,
  string,
  text,
  unlessMalformed,
  type Variant,
} from '../lib/text/strict-json.ts';
import { dnsName, port, replicaId, role } from './state/members/member.ts';
import { nodeId } from './state/members/node-id.ts';

/** The maximum length of the `known` list in cluster.json or in a join answer. No cluster has that many members. */
const KNOWN_MEMBERS_MAX = 10_000;
/** The most endpoints of a member: its public address, its local address and its DNS name. */
const ENDPOINTS_MAX = 3;

export const endpoint = openObject({ host: text(/^.{0,64}$/), port });

/** A voter as this host last knew it: enough to find and recognise it before the log has arrived. */
const knownMember = openObject({
  replicaId,
  nodeId,
  endpoint,
  localAddress: optional(ip),
  dnsName: optional(dnsName),
});
export type KnownMember = Parsed<typeof knownMember>;
export const knownMembers = list(knownMember, KNOWN_MEMBERS_MAX);

/** The highest feature level that a member supported at the cluster time `seenAt` (member-levels.ts). */
const levelRecord = openObject({ replicaId, level: integer(0), seenAt: integer(0) });
export type LevelRecord = Parsed<typeof levelRecord>;
export const levelRecords = list(levelRecord, KNOWN_MEMBERS_MAX);

/** The MACs from which a host's bonds send (src/agent/cluster/bonds). */
export const bondMacs = list(canonical('MAC address', parseMac), BOND_MACS_MAX);
const bondRecord = openObject({ nodeId, macs: bondMacs });
export type BondRecord = Parsed<typeof bondRecord>;

/** The last ephemeral host that held a slot (slot-records.ts). */
const slotRecord = openObject({ slot: integer(1), replicaId, name: string });
export type SlotRecord = Parsed<typeof slotRecord>;

/** The settings that a host gets back when it joins again after a recovery (former-members.ts). */
const formerMember = openObject({ nodeId, name: string, drained: boolean, learner: boolean });
export type FormerMember = Parsed<typeof formerMember>;

/**
 * A host whose status is needed to plan a recovery. `isTrusted` says whether this host may act on that host's statements.
 */
const contact = openObject({
  id: nodeId,
  name: string,
  role,
  isTrusted: boolean,
  behindNat: flag,
  endpoints: list(openObject({ host: string, port }), ENDPOINTS_MAX),
});
export type Contact = Parsed<typeof contact>;

/** The evidence that this data directory was rolled back (rollback-marker.ts): who has seen a later state, and where. */
const rollback = openObject({
  name: string,
  /** The name or address of the host that has detected the rollback. */
  witness: string,
  endpoint,
  contacts: optional(list(contact, KNOWN_MEMBERS_MAX)),
  /** The voters that this host had itself found to be rolled back. */
  unfit: optional(list(nodeId, KNOWN_MEMBERS_MAX)),
});
export type Rollback = Parsed<typeof rollback>;

/** The fields of cluster.json in each `state`. */
const STATES = {
  /** An `init` or `join` has begun but not finished. Repeating the command reuses the request id. */
  unfinished: { command: oneOf('init', 'join'), clusterId: string, requestId: string },
  member: {
    clusterId: string,
    epoch: number,
    replicaId,
    /** The certificate of the CA, and that of this host; PEM. */
    caCert: string,
    nodeCert: string,
    known: knownMembers,
    /** Set if this host has joined as an ephemeral host. It may have been promoted since. */
    ephemeral: flag,
    /** The DNS names that `join` was given. */
    contacts: optional(list(openObject({ host: dnsName, port }), KNOWN_MEMBERS_MAX)),
    /** The feature levels that the members support. Malformed records count as missing. */
    levels: (value: unknown): readonly LevelRecord[] | undefined =>
      unlessMalformed(() => levelRecords(value)),
    /**
     * The MACs of the peers' bonds. Malformed records count as missing, because the peers announce them
     * again.
     */
    bonds: (value: unknown): readonly BondRecord[] | undefined =>
      unlessMalformed(() => list(bondRecord, KNOWN_MEMBERS_MAX)(value)),
    /** On voters, the last ephemeral holder of each slot. Malformed records count as missing. */
    slots: (value: unknown): readonly SlotRecord[] | undefined =>
      unlessMalformed(() => list(slotRecord, KNOWN_MEMBERS_MAX)(value)),
    /**
     * The settings to restore when hosts of the previous epoch join again. Only the host that began this
     * epoch has them.
     */
    formerMembers: optional(list(formerMember, KNOWN_MEMBERS_MAX)),
    /** The evidence that this data directory was rolled back. No agent starts while it is set. */
    rolledBack: optional(rollback),
    /** True once `init` has told the user how to join. Until then a repeated `init` continues instead of refusing. */
    announced: boolean,
  },
};
export type ClusterFile = Variant<'state', typeof STATES>;
export type Membership = Extract<ClusterFile, { readonly state: 'member' }>;

export const FIRST_EPOCH = 1;

const FORMAT = 1;
export const CLUSTER_FILE = 'cluster.json';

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

/**
 * The queues of changes to cluster.json. Each data directory has its own, so that the agents of a test, which
 * share a process, do not wait for each other.
 */
const changeQueues = new Map<string, Serial>();

/**
 * Changes the membership in cluster.json; concurrent calls run one after the other. Does nothing on a host that has
 * left the cluster.
 */
export async function changeMembership(
  dataDir: string,
  change: (membership: Membership) => Membership,
): Promise<void> {
  const enqueue = changeQueues.getOrInsertComputed(dataDir, serial);
  await enqueue(async () => {
    const file = await loadClusterFile(dataDir);
    if (file?.state === 'member') await saveClusterFile(dataDir, change(file));
  });
}

export async function removeClusterFile(dataDir: string): Promise<void> {
  await rm(join(dataDir, CLUSTER_FILE), { force: true });
}

export async function loadCaKey(dataDir: string, epoch: number): Promise<string | null> {
  return await readIfThere(caKeyFile(dataDir, epoch));
}

/** Stores the CA key, or deletes it if `caKey` is null: a host that is no longer a voter must not be able to sign. */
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

/**
 * Matches the names of the per-epoch files (Raft database, CA key), and captures the epoch number. Must not match a
 * user's file such as `ca.crt`.
 */
export const EPOCH_FILE = /^(?:raft(?:-(\d+))?(?:\.replica|\.damaged-\d+)?|ca(?:-(\d+))?\.key)$/;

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
    if (isSystemError(error, 'ENOENT')) return null;
    throw error;
  }
}

/** Parses the text of cluster.json; undefined if it is damaged. */
export function parseClusterFile(content: string): ClusterFile | undefined {
  return unlessMalformed(() => {
    const fields = new Fields(parseJsonBytes(Buffer.from(content), Number.POSITIVE_INFINITY));
    fields.get('format', oneOf(FORMAT));
    return fields.readVariant('state', STATES);
  });
}

function damaged(path: string): TsflannelError {
  return TsflannelError.of(
    'membership-damaged',
    EXIT.failed,
    `Cannot read the cluster membership file ${path}.`,
    'Restore the file from a backup, or run "tsflannel down --purge" and join again.',
  );
}
