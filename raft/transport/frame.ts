/**
 * The frames of a TLS stream: `length u32 | type u8 | body`, where the length counts the type and the body. The reader
 * refuses a frame above its limit as soon as the length has arrived. Pure.
 */
import { type ReplicaId, toReplicaId, toTerm } from '../core/types.ts';
import { ByteReader, ByteWriter, DecodeError } from '../storage/bytes.ts';
import type { DiskPosition } from '../storage/storage.ts';

export const FRAME = {
  hello: 1,
  refused: 2,
  message: 3,
  request: 4,
  response: 5,
  ping: 6,
  pong: 7,
  halted: 8,
} as const;
export type FrameType = (typeof FRAME)[keyof typeof FRAME];

const LENGTH_BYTES = 4;
const TYPE_BYTES = 1;
const PROTOCOL_VERSION = 1;
export const CONTEXT_HASH_BYTES = 32;

/** The bytes that a frame's length field counts in addition to the body. */
export const FRAME_OVERHEAD_BYTES: number = TYPE_BYTES;

export function encodeFrameHeader(type: FrameType, bodyBytes: number): Uint8Array {
  const to = new ByteWriter(LENGTH_BYTES + TYPE_BYTES);
  to.u32(TYPE_BYTES + bodyBytes);
  to.u8(type);
  return to.finish();
}

export class FrameReader {
  /** Limit for the type and the body of one frame. */
  maxFrameBytes: number;
  readonly #chunks: Buffer[] = [];
  #buffered = 0;

  constructor(maxFrameBytes: number) {
    this.maxFrameBytes = maxFrameBytes;
  }

  push(chunk: Buffer): void {
    this.#chunks.push(chunk);
    this.#buffered += chunk.length;
  }

  /**
   * Returns the next complete frame, or null if it has not arrived yet. Throws a DecodeError if its length is out of
   * bounds.
   */
  next(): { readonly type: number; readonly body: Buffer } | null {
    if (this.#buffered < LENGTH_BYTES) return null;
    this.#gather(LENGTH_BYTES);
    const length = this.#chunks[0]?.readUInt32BE(0) ?? 0;
    if (length < TYPE_BYTES || length > this.maxFrameBytes)
      throw new DecodeError(`a frame of ${length} bytes, at most ${this.maxFrameBytes} are allowed`);
    const total = LENGTH_BYTES + length;
    if (this.#buffered < total) return null;
    const frame = this.#gather(total);
    this.#consume(frame, total);
    return { type: frame[LENGTH_BYTES] ?? 0, body: frame.subarray(LENGTH_BYTES + TYPE_BYTES, total) };
  }

  /**
   * Joins the received chunks until the first chunk has at least `size` bytes. Called only when that many bytes have
   * arrived, so that a frame is not copied again for each of its parts.
   */
  #gather(size: number): Buffer {
    let first = this.#chunks[0] ?? Buffer.alloc(0);
    if (first.length >= size) return first;
    let count = 0;
    let bytes = 0;
    while (bytes < size) bytes += this.#chunks[count++]?.length ?? size;
    first = Buffer.concat(this.#chunks.slice(0, count));
    this.#chunks.splice(0, count, first);
    return first;
  }

  #consume(first: Buffer, size: number): void {
    this.#buffered -= size;
    if (first.length === size) this.#chunks.shift();
    else this.#chunks[0] = first.subarray(size);
  }
}

/** The first frame that each side of a connection sends, to identify itself. */
export interface Hello {
  /** The sender's replica id; null for an anonymous caller. */
  readonly replica: ReplicaId | null;
  /** Identifies the cluster of `replica`. Ignored for an anonymous caller. */
  readonly contextHash: Uint8Array;
  /** The position of the disk of `replica`. */
  readonly position: DiskPosition;
  /** Why the replica is halted (takes no part in Raft), if it is. */
  readonly halted?: string;
}

const HALT_REASON = /^[ -~]{1,64}$/;

/** Encodes why a replica is halted; no bytes if it runs. Throws RangeError. */
export function encodeHalted(reason: string | undefined): Uint8Array {
  if (reason !== undefined && !HALT_REASON.test(reason))
    throw new RangeError('the reason for a halt must have 1 to 64 printable ASCII characters');
  return Buffer.from(reason ?? '');
}

/** Decodes why a replica is halted; undefined if it runs. Throws DecodeError. */
export function decodeHalted(bytes: Uint8Array): string | undefined {
  if (bytes.length === 0) return undefined;
  const reason = Buffer.from(bytes).toString('latin1');
  if (!HALT_REASON.test(reason)) throw new DecodeError('the reason for a halt is malformed');
  return reason;
}

export function encodeHello(hello: Hello): Uint8Array {
  const halted = encodeHalted(hello.halted);
  const to = new ByteWriter(1 + 8 + CONTEXT_HASH_BYTES + 16 + halted.length);
  to.u8(PROTOCOL_VERSION);
  to.u64(hello.replica ?? 0);
  to.raw(hello.contextHash);
  encodePosition(to, hello.position);
  to.raw(halted);
  return to.finish();
}

/** Decodes a hello. Throws DecodeError. */
export function decodeHello(bytes: Uint8Array): Hello {
  const from = new ByteReader(bytes);
  const version = from.u8();
  if (version !== PROTOCOL_VERSION) throw new DecodeError(`protocol version ${version} is not known`);
  const replica = from.u64();
  const contextHash = from.copy(CONTEXT_HASH_BYTES);
  const position = decodePosition(from);
  const halted = decodeHalted(from.raw(from.remaining));
  return {
    replica: replica === 0 ? null : toReplicaId(replica),
    contextHash,
    position,
    ...(halted && { halted }),
  };
}

/** The answer to a hello that is not accepted. */
export type Refusal =
  | { readonly reason: 'context' | 'identity' }
  /** The caller's disk was rolled back: `seen`, the highest position known of it, is later than the one in its hello. */
  | { readonly reason: 'rolled-back'; readonly seen: DiskPosition };

const REFUSAL = { context: 1, identity: 2, 'rolled-back': 3 } as const;

export function encodeRefusal(refusal: Refusal): Uint8Array {
  const to = new ByteWriter(1 + 16);
  to.u8(REFUSAL[refusal.reason]);
  if (refusal.reason === 'rolled-back') encodePosition(to, refusal.seen);
  return to.finish();
}

/** Decodes a refusal. Returns null if the reason is unknown to this version. Throws DecodeError. */
export function decodeRefusal(bytes: Uint8Array): Refusal | null {
  const from = new ByteReader(bytes);
  const refusal = decodeReason(from);
  if (refusal !== null) from.end();
  return refusal;
}

function decodeReason(from: ByteReader): Refusal | null {
  switch (from.u8()) {
    case REFUSAL.context:
      return { reason: 'context' };
    case REFUSAL.identity:
      return { reason: 'identity' };
    case REFUSAL['rolled-back']:
      return { reason: 'rolled-back', seen: decodePosition(from) };
    default:
      return null;
  }
}

export function describeRefusal(refusal: Refusal | null): string {
  switch (refusal?.reason) {
    case 'context':
      return 'it belongs to another cluster';
    case 'identity':
      return 'it does not accept this replica with this certificate';
    case 'rolled-back':
      return (
        `it has seen write ${refusal.seen.writeSequence} of term ` +
        `${refusal.seen.term} from this replica, which is missing locally`
      );
    default:
      return 'it refused for an unknown reason';
  }
}

function encodePosition(to: ByteWriter, { writeSequence, term }: DiskPosition): void {
  to.u64(writeSequence);
  to.u64(term);
}

function decodePosition(from: ByteReader): DiskPosition {
  return { writeSequence: from.u64(), term: toTerm(from.u64()) };
}
