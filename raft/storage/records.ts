/**
 * The records of the Raft database in binary form. Each value starts with a CRC-32 of the rest and a version. Numbers
 * are big-endian, so entries are sorted by index. Pure. The keys (m/ metadata, s/ snapshot, l/ log) and their values:
 *
 *   m/id                         cluster id, replica id
 *   m/hs                         hard state, write sequence, first and last position of the log, snapshot index
 *   m/seen                       a counter and the disk positions of the peers
 *   m/snap                       last entry, configuration, generation, length and SHA-256 of the snapshot's data
 *   s/<generation u64>/<n u32>   the data of the snapshot, in chunks
 *   l/<index u64>                chain, term of the previous entry, entry
 *
 * The chunks of a snapshot are written first, under a new generation number, and the record m/snap last. Chunks of
 * other generations are leftovers of a crash and no sign of damage.
 *
 * LevelDB silently drops records from a damaged log file, so no record is trusted alone. Each entry carries a checksum
 * that is chained to the entry before it. The state record m/hs, rewritten in every batch, holds both ends of the
 * chain.
 */

import { crc32 } from 'node:zlib';
import {
  type Configuration,
  type Entry,
  type EntryId,
  type HardState,
  type LogIndex,
  type ReplicaId,
  toLogIndex,
  toReplicaId,
  toTerm,
} from '../core/types.ts';
import { ByteReader, ByteWriter, DecodeError } from './bytes.ts';
import {
  decodeConfiguration,
  decodeEntry,
  decodeEntryId,
  decodeReplicaId,
  encodeConfiguration,
  encodedEntryBytes,
  encodeEntry,
  encodeEntryId,
} from './entry-codec.ts';
import type { DiskPosition, PeerPositions } from './storage.ts';

const FORMAT_VERSION = 1;
const CLUSTER_ID_BYTES_MAX = 255;
/** Size of a snapshot chunk, which is one synced write. Small, so that entries do not wait long behind it. */
export const SNAPSHOT_CHUNK_BYTES: number = 256 << 10;

export const IDENTITY_KEY: Buffer = Buffer.from('m/id');
export const STATE_KEY: Buffer = Buffer.from('m/hs');
export const SEEN_KEY: Buffer = Buffer.from('m/seen');
export const SNAPSHOT_KEY: Buffer = Buffer.from('m/snap');
/**
 * The byte offset of a log record's body: after the record's checksum, the version, and the running CRC-32 that links
 * the entry to the one before it.
 */
const LOG_BODY_OFFSET = 9;
const LOG_PREFIX = Buffer.from('l/');
const CHUNK_PREFIX = Buffer.from('s/');

/** Thrown for a record that a newer version of this library wrote. The data is not damaged and must not be discarded. */
export class UnknownFormatError extends Error {
  override readonly name = 'UnknownFormatError';
}

/** The owner of a database. Protects against a directory that was copied to another replica. */
export interface StorageIdentity {
  readonly cluster: string;
  readonly replica: ReplicaId;
}

/** An entry's term and index, and the running CRC-32 of the log up to and including that entry. */
export interface ChainLink extends EntryId {
  readonly chain: number;
}

export interface StateRecord {
  readonly hardState: HardState;
  /** The number of batches written to this database. */
  readonly writeSequence: number;
  /** The entry before the first stored one. */
  readonly base: ChainLink;
  readonly last: ChainLink;
  /** The last index that the snapshot covers; 0 if there is no snapshot. */
  readonly snapshotIndex: LogIndex;
}

export interface SeenRecord {
  /** How often this record has been written. A copy outside LevelDB (fence.ts) reveals a lost record. */
  readonly sequence: number;
  readonly seen: PeerPositions;
}

export interface SnapshotRecord {
  readonly last: EntryId;
  readonly configuration: Configuration;
  /** The generation number in the keys of this snapshot's chunks, which sets them apart from other snapshots' chunks. */
  readonly generation: number;
  readonly length: number;
  readonly sha256: Uint8Array;
}

export function logKey(index: LogIndex): Buffer {
  const to = new ByteWriter(10);
  to.raw(LOG_PREFIX);
  to.u64(index);
  return to.finish();
}

export function chunkKey(generation: number, chunk: number): Buffer {
  const to = new ByteWriter(14);
  to.raw(CHUNK_PREFIX);
  to.u64(generation);
  to.u32(chunk);
  return to.finish();
}

export function isLogKey(bytes: Buffer): boolean {
  return bytes.length === 10 && bytes.subarray(0, 2).equals(LOG_PREFIX);
}

/** The generation in a chunk's key, or null for the key of another record. */
export function chunkGeneration(key: Buffer): number | null {
  if (key.length !== 14 || !key.subarray(0, 2).equals(CHUNK_PREFIX)) return null;
  return new ByteReader(key.subarray(2)).u64();
}

export function chunkCount(length: number): number {
  return Math.ceil(length / SNAPSHOT_CHUNK_BYTES);
}

/** The initial value of the chained checksum, for a log that starts after the entry `base`. */
export function startOfChain(base: EntryId): ChainLink {
  const to = new ByteWriter(16);
  encodeEntryId(to, base);
  return { term: base.term, index: base.index, chain: crc32(to.finish()) };
}

export function encodeIdentity(identity: StorageIdentity): Buffer {
  const name = Buffer.from(identity.cluster);
  return encodeRecord((to) => {
    to.u8(name.length);
    to.raw(name);
    to.u64(identity.replica);
  });
}

export function decodeIdentity(bytes: Uint8Array): StorageIdentity {
  return decodeRecord(bytes, (from) => {
    const cluster = Buffer.from(from.raw(from.u8())).toString();
    return { cluster, replica: decodeReplicaId(from) };
  });
}

/** True if the cluster id can be stored. */
export function isClusterId(cluster: string): boolean {
  return cluster.length > 0 && Buffer.byteLength(cluster) <= CLUSTER_ID_BYTES_MAX;
}

export function encodeState(state: StateRecord): Buffer {
  return encodeRecord((to) => {
    to.u64(state.hardState.term);
    to.u64(state.hardState.vote ?? 0);
    to.u64(state.hardState.commit);
    to.u64(state.writeSequence);
    encodeLink(to, state.base);
    encodeLink(to, state.last);
    to.u64(state.snapshotIndex);
  });
}

export function decodeState(bytes: Uint8Array): StateRecord {
  return decodeRecord(bytes, (from) => {
    const term = toTerm(from.u64());
    const vote = from.u64();
    const commit = toLogIndex(from.u64());
    return {
      hardState: { term, vote: vote === 0 ? null : toReplicaId(vote), commit },
      writeSequence: from.u64(),
      base: decodeLink(from),
      last: decodeLink(from),
      snapshotIndex: toLogIndex(from.u64()),
    };
  });
}

export function encodeSeen({ sequence, seen }: SeenRecord): Buffer {
  return encodeRecord((to) => {
    to.u64(sequence);
    to.u16(seen.size);
    for (const [replica, { writeSequence, term }] of seen) {
      to.u64(replica);
      to.u64(writeSequence);
      to.u64(term);
    }
  });
}

export function decodeSeen(bytes: Uint8Array): SeenRecord {
  return decodeRecord(bytes, (from) => {
    const sequence = from.u64();
    const seen = new Map<ReplicaId, DiskPosition>();
    for (let left = from.u16(); left > 0; left--) {
      seen.set(decodeReplicaId(from), { writeSequence: from.u64(), term: toTerm(from.u64()) });
    }
    return { sequence, seen };
  });
}

export function encodeSnapshotRecord(record: SnapshotRecord): Buffer {
  return encodeRecord((to) => {
    encodeEntryId(to, record.last);
    encodeConfiguration(to, record.configuration);
    to.u64(record.generation);
    to.u32(record.length);
    to.raw(record.sha256);
  });
}

export function decodeSnapshotRecord(bytes: Uint8Array): SnapshotRecord {
  return decodeRecord(bytes, (from) => {
    const last = decodeEntryId(from);
    if (last.index === 0) throw new DecodeError('the snapshot covers no entries');
    const configuration = decodeConfiguration(from);
    const generation = from.u64();
    const length = from.u32();
    return { last, configuration, generation, length, sha256: from.copy(32) };
  });
}

/** Encodes an entry as a log record. Also returns the entry's chain link, which is `previous` for the next entry. */
export function encodeLogRecord(previous: ChainLink, entry: Entry): { bytes: Buffer; link: ChainLink } {
  const to = new ByteWriter(LOG_BODY_OFFSET + 8 + encodedEntryBytes(entry));
  to.u32(0);
  to.u8(FORMAT_VERSION);
  to.u32(0);
  to.u64(previous.term);
  encodeEntry(to, entry);
  const bytes = to.finish();
  const chain = crc32(bytes.subarray(LOG_BODY_OFFSET), previous.chain);
  bytes.writeUInt32BE(chain, LOG_BODY_OFFSET - 4);
  return { bytes: seal(bytes), link: { term: entry.term, index: entry.index, chain } };
}

/** Decodes a log record. Throws DecodeError unless the record continues `previous`. */
export function decodeLogRecord(previous: ChainLink, bytes: Uint8Array): { entry: Entry; link: ChainLink } {
  return decodeRecord(bytes, (from) => {
    const chain = from.u32();
    const body = from.raw(from.remaining);
    const reader = new ByteReader(body);
    const previousTerm = reader.u64();
    const entry = decodeEntry(reader);
    reader.end();
    const follows =
      entry.index === previous.index + 1 &&
      previousTerm === previous.term &&
      entry.term >= previous.term &&
      chain === crc32(body, previous.chain);
    if (!follows)
      throw new DecodeError(`it does not follow entry ${previous.index} of term ${previous.term}`);
    return { entry, link: { term: entry.term, index: entry.index, chain } };
  });
}

/** Writes a value: the checksum, the version, and what `write` adds. */
export function encodeRecord(write: (to: ByteWriter) => void): Buffer {
  const to = new ByteWriter();
  to.u32(0);
  to.u8(FORMAT_VERSION);
  write(to);
  return seal(to.finish());
}

function seal(bytes: Buffer): Buffer {
  bytes.writeUInt32BE(crc32(bytes.subarray(4)));
  return bytes;
}

/** Reads a value that `encodeRecord` made. Throws DecodeError or UnknownFormatError. */
export function decodeRecord<T>(bytes: Uint8Array, read: (from: ByteReader) => T): T {
  const from = new ByteReader(bytes);
  if (from.u32() !== crc32(bytes.subarray(4))) throw new DecodeError('its checksum is wrong');
  const version = from.u8();
  if (version !== FORMAT_VERSION) throw new UnknownFormatError(`format version ${version} is not known`);
  const value = read(from);
  from.end();
  return value;
}

function encodeLink(to: ByteWriter, link: ChainLink): void {
  encodeEntryId(to, link);
  to.u32(link.chain);
}

function decodeLink(from: ByteReader): ChainLink {
  const { term, index } = decodeEntryId(from);
  return { term, index, chain: from.u32() };
}
