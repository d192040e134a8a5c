/**
 * The file of `snapshot save`: the replicated state of a cluster at one log index, and a header with the term and the
 * voters at that time. It holds no private key and no token secret, but the configuration may have a WireGuard PSK. The
 * digest covers every byte, so a file is accepted whole or not at all. Pure.
 *
 *   "tsflsnap" | version u8 | header length u32 | header | state length u32 | state | SHA-256 of everything before
 *
 * Header and state are canonical JSON.
 */
import { hash } from 'node:crypto';
import { toTerm } from '../../../raft/core/types.ts';
import { MEMBERS_MAX, STATE_BYTES_MAX } from '../../config/limits.ts';
import {
  canonicalJson,
  DecodeError,
  integer,
  list,
  object,
  type Parsed,
  parseJsonBytes,
  text,
} from '../../lib/text/strict-json.ts';
import { replicaId } from './members/member.ts';
import { nodeId } from './members/node-id.ts';
import { type ClusterState, decodeState, encodeState } from './state.ts';

const snapshotHeader = object({
  savedBy: nodeId,
  /** When the file was saved, by the wall clock of that host; ISO 8601. `state.time` is that moment, too. */
  savedAt: text(/^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z$/),
  /** How long the saving host had been without a leader when it saved the file. */
  staleMs: integer(0),
  /** The Raft term of the replica that saved the file. */
  term: (value) => toTerm(integer(1)(value)),
  voters: list(replicaId, MEMBERS_MAX),
});
export type SnapshotFile = Parsed<typeof snapshotHeader> & { readonly state: ClusterState };

/** Thrown for bytes that are no valid snapshot file. The message says what is wrong. */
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
/** The size of the largest valid snapshot file. */
export const SNAPSHOT_FILE_BYTES_MAX = FRAME_BYTES + HEADER_BYTES_MAX + STATE_BYTES_MAX;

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
    throw new DecodeError('it is not a tsflannel snapshot');
  if (version !== VERSION) throw new DecodeError(`its version ${version} is not supported`);
  const body = bytes.subarray(0, -DIGEST_BYTES);
  if (!digest(body).equals(bytes.subarray(body.length))) throw new DecodeError('its checksum is wrong');
  const [headerBytes, afterHeader] = splitPart(body.subarray(MAGIC.length + 1));
  const [stateBytes, rest] = splitPart(afterHeader);
  if (rest.length > 0) throw new DecodeError(`${rest.length} unexpected trailing bytes`);
  const header = snapshotHeader(parseJsonBytes(headerBytes, HEADER_BYTES_MAX));
  const state = decodeState(stateBytes);
  if (state === null) throw new DecodeError('it contains no cluster');
  return { ...header, state };
}

/** Splits off a length-prefixed part from the start of `bytes`. Returns the part and the remaining bytes. */
function splitPart(bytes: Buffer): readonly [Buffer, Buffer] {
  const end = LENGTH_BYTES + (bytes.length < LENGTH_BYTES ? 0 : bytes.readUInt32BE());
  if (end > bytes.length) throw new DecodeError(`${end} bytes expected, but only ${bytes.length} are left`);
  return [bytes.subarray(LENGTH_BYTES, end), bytes.subarray(end)];
}

function digest(bytes: Uint8Array): Buffer {
  return hash('sha256', bytes, 'buffer');
}
