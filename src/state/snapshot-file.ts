/**
 * The file of `snapshot save`: the replicated state of one cluster at one log index, whole and self-contained, and what
 * the host that saved it knew of the log around it. Holds no key and no secret. A file is believed only as a whole: its
 * digest covers every byte, its state is read by the reader of the state machine's own snapshots. Pure.
 *
 *   "tsflsnap" | version u8 | header length u32 | header | state length u32 | state | SHA-256 of everything before
 *
 * Header and state are canonical JSON.
 */
import { createHash } from 'node:crypto';
import { type ReplicaId, type Term, toTerm } from '../../raft/core/types.ts';
import { MEMBERS_MAX, STATE_BYTES_MAX } from '../config/limits.ts';
import {
  canonicalJson,
  DecodeError,
  integer,
  list,
  type Parser,
  parseJsonBytes,
  record,
  text,
} from '../config/strict-json.ts';
import type { NodeId } from './lease.ts';
import { nodeId } from './lease-codec.ts';
import { replicaId } from './member.ts';
import { type ClusterState, decodeState, encodeState } from './state.ts';

export interface SnapshotFile {
  readonly savedBy: NodeId;
  /** When the file was saved by the clock of that host; ISO 8601, for people only. */
  readonly savedAt: string;
  /** How long before saving the host had last known its state to be the leader's; ms. */
  readonly staleMs: number;
  /** The Raft term of the replica that saved the file. */
  readonly term: Term;
  readonly voters: readonly ReplicaId[];
  readonly state: ClusterState;
}

/** The bytes are not what encodeSnapshotFile wrote. The message says what was found. */
export class SnapshotFileError extends Error {
  override readonly name = 'SnapshotFileError';
}

const MAGIC = Buffer.from('tsflsnap');
const VERSION = 1;
const LENGTH_BYTES = 4;
const DIGEST_BYTES = 32;
const HEADER_BYTES_MAX = 256 << 10;
/** The fixed bytes of a file: magic, version, two lengths and the digest. */
const FRAME_BYTES = MAGIC.length + 1 + 2 * LENGTH_BYTES + DIGEST_BYTES;
/** The greatest size of a file that a reader has to accept. */
export const SNAPSHOT_FILE_BYTES_MAX: number = FRAME_BYTES + HEADER_BYTES_MAX + STATE_BYTES_MAX;

export function encodeSnapshotFile({ state, ...header }: SnapshotFile): Uint8Array {
  const parts = [Buffer.from(canonicalJson(header)), encodeState(state)];
  const body = Buffer.concat([MAGIC, Buffer.of(VERSION), ...parts.flatMap((part) => [lengthOf(part), part])]);
  return Buffer.concat([body, digest(body)]);
}

function lengthOf(part: Uint8Array): Buffer {
  const length = Buffer.alloc(LENGTH_BYTES);
  length.writeUInt32BE(part.length);
  return length;
}

/** Decodes a snapshot file. Throws SnapshotFileError. */
export function decodeSnapshotFile(bytes: Uint8Array): SnapshotFile {
  try {
    return decode(Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length));
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    throw new SnapshotFileError(error.message, { cause: error });
  }
}

function decode(bytes: Buffer): SnapshotFile {
  const version = bytes[MAGIC.length];
  if (version === undefined || !MAGIC.equals(bytes.subarray(0, MAGIC.length)))
    throw new DecodeError('it is not a snapshot of tsflannel');
  if (version !== VERSION) throw new DecodeError(`its version ${version} is not known here`);
  const body = bytes.subarray(0, -DIGEST_BYTES);
  if (!digest(body).equals(bytes.subarray(body.length))) throw new DecodeError('its checksum is wrong');
  const [headerBytes, afterHeader] = splitPart(body.subarray(MAGIC.length + 1));
  const [stateBytes, rest] = splitPart(afterHeader);
  if (rest.length > 0) throw new DecodeError(`${rest.length} bytes too many`);
  const header = snapshotHeader(parseJsonBytes(headerBytes, HEADER_BYTES_MAX));
  const state = decodeState(stateBytes);
  if (state === null) throw new DecodeError('it holds no cluster');
  return { ...header, state };
}

/** Returns the part whose length stands at the beginning of `bytes`, and the bytes behind that part. */
function splitPart(bytes: Buffer): readonly [Buffer, Buffer] {
  const end = LENGTH_BYTES + (bytes.length < LENGTH_BYTES ? 0 : bytes.readUInt32BE());
  if (end > bytes.length) throw new DecodeError(`${end} bytes expected, but only ${bytes.length} are left`);
  return [bytes.subarray(LENGTH_BYTES, end), bytes.subarray(end)];
}

const snapshotHeader: Parser<Omit<SnapshotFile, 'state'>> = record((fields) => ({
  savedBy: fields.get('savedBy', nodeId),
  savedAt: fields.get('savedAt', text(/^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z$/)),
  staleMs: fields.get('staleMs', integer(0, Number.MAX_SAFE_INTEGER)),
  term: toTerm(fields.get('term', integer(1, Number.MAX_SAFE_INTEGER))),
  voters: fields.get('voters', list(replicaId, MEMBERS_MAX)),
}));

function digest(bytes: Uint8Array): Buffer {
  return createHash('sha256').update(bytes).digest();
}
