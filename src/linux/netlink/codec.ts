/**
 * Writes and reads netlink messages. Framing, attributes and byte order come from the `netlink` package. Two things are
 * our own: a writer that packs many messages into one buffer, which makes a thousand routes cheap, and readers that
 * accept an attribute only in the form that we know, and throw otherwise.
 *
 * The package's message layer is not used. It costs 9 MB, and it parses every attribute of a link, so a single
 * attribute that a newer kernel has extended makes the whole list fail.
 */

import { NLM_F } from './constants.ts';
import {
  align,
  HEADER_LENGTH,
  type NetlinkMessage,
  parseAttributes,
  parseError,
  readS32,
  readU16,
} from './structs.ts';

export type Message = NetlinkMessage;

/** A message to the kernel. `write` adds the payload after the header. */
export interface Request {
  readonly type: number;
  readonly flags: number;
  readonly write: (writer: MessageWriter) => void;
}

/** Attributes by type. If the kernel repeats one, the last counts. */
export type Attributes = ReadonlyMap<number, Buffer>;

const NESTED = 0x8000;
const TYPE_MASK = 0x3fff;
const FIRST_BYTES = 16 << 10;

/**
 * Packs messages into one buffer. Fields are aligned to their size, so typed arrays can write them in host byte order.
 * At startup ten thousand routes may be written before the JIT has optimised this code, so the writer makes few calls
 * and allocates nothing.
 */
export class MessageWriter {
  #u8 = new Uint8Array(FIRST_BYTES);
  #u16 = new Uint16Array(this.#u8.buffer);
  #u32 = new Uint32Array(this.#u8.buffer);
  /** The number of bytes written so far. The rest of the buffer is zero. */
  #length = 0;
  #start = 0;

  get length(): number {
    return this.#length;
  }

  /** All messages written so far. The bytes are valid until the next write. */
  bytes(): Buffer {
    return Buffer.from(this.#u8.buffer, 0, this.#length);
  }

  clear(): void {
    this.#u8.fill(0, 0, this.#length);
    this.#length = 0;
  }

  request({ type, flags, write }: Request, seq: number): void {
    this.begin(type, NLM_F.request | flags, seq);
    write(this);
    this.end();
  }

  begin(type: number, flags: number, seq: number): void {
    const at = this.#take(HEADER_LENGTH);
    this.#start = at;
    this.#u16[(at + 4) >> 1] = type;
    this.#u16[(at + 6) >> 1] = flags;
    this.#u32[(at + 8) >> 2] = seq;
  }

  end(): void {
    this.#u32[this.#start >> 2] = this.#length - this.#start;
  }

  /** Adds flags to the last message. */
  flag(flags: number): void {
    this.#u16[(this.#start + 6) >> 1] = (this.#u16[(this.#start + 6) >> 1] ?? 0) | flags;
  }

  /** Writes four fields of one byte. */
  u8x4(a: number, b: number, c: number, d: number): void {
    const at = this.#take(4);
    this.#u8[at] = a;
    this.#u8[at + 1] = b;
    this.#u8[at + 2] = c;
    this.#u8[at + 3] = d;
  }

  /** Writes a field of two bytes, one of one byte, and a zero byte. */
  u16u8(a: number, b: number): void {
    const at = this.#take(4);
    this.#u16[at >> 1] = a;
    this.#u8[at + 2] = b;
  }

  u32(value: number): void {
    const at = this.#take(4);
    this.#u32[at >> 2] = value;
  }

  /** Writes zeros; `bytes` must be a multiple of four. */
  zeros(bytes: number): void {
    this.#take(bytes);
  }

  /** Writes bytes that are encoded and padded already. */
  raw(data: Uint8Array): void {
    const at = this.#take(data.length);
    this.#u8.set(data, at);
  }

  attribute(type: number, data: Uint8Array): void {
    const at = this.#attribute(type, data.length);
    this.#u8.set(data, at);
  }

  attributeU8(type: number, value: number): void {
    const at = this.#attribute(type, 1);
    this.#u8[at] = value;
  }

  attributeU16(type: number, value: number): void {
    const at = this.#attribute(type, 2);
    this.#u16[at >> 1] = value;
  }

  attributeU32(type: number, value: number): void {
    const at = this.#attribute(type, 4);
    this.#u32[at >> 2] = value;
  }

  /** Writes a number in network byte order. */
  attributeU16be(type: number, value: number): void {
    const at = this.#attribute(type, 2);
    this.#u8[at] = value >> 8;
    this.#u8[at + 1] = value;
  }

  /** Writes a number, such as an IPv4 address, in network byte order. */
  attributeU32be(type: number, value: number): void {
    const at = this.#attribute(type, 4);
    this.#u8[at] = value >>> 24;
    this.#u8[at + 1] = value >>> 16;
    this.#u8[at + 2] = value >>> 8;
    this.#u8[at + 3] = value;
  }

  attributeText(type: number, text: string): void {
    this.attribute(type, Buffer.from(`${text}\0`));
  }

  nested(type: number, write: () => void): void {
    const at = this.#take(4);
    write();
    this.#u16[at >> 1] = this.#length - at;
    this.#u16[(at >> 1) + 1] = type | NESTED;
  }

  /** Begins an attribute, and returns the offset of its data. */
  #attribute(type: number, bytes: number): number {
    const at = this.#take((4 + bytes + 3) & ~3);
    this.#u16[at >> 1] = 4 + bytes;
    this.#u16[(at >> 1) + 1] = type;
    return at + 4;
  }

  /** Reserves zeroed bytes at the end, and returns their offset. */
  #take(bytes: number): number {
    const at = this.#length;
    this.#length = at + bytes;
    if (this.#length > this.#u8.length) this.#grow();
    return at;
  }

  #grow(): void {
    const larger = new Uint8Array((2 * this.#length + 3) & ~3);
    larger.set(this.#u8);
    this.#u8 = larger;
    this.#u16 = new Uint16Array(larger.buffer);
    this.#u32 = new Uint32Array(larger.buffer);
  }
}

/** The attributes after the first `skip` bytes. Throws if the bytes are malformed. */
export function attributes(data: Buffer, skip = 0): Attributes {
  const found = new Map<number, Buffer>();
  parseAttributes(data.subarray(skip), ({ type, data: value }) => found.set(type, value));
  return found;
}

/** Like `attributes`, but returns only the attributes of the given types. */
export function someAttributes(data: Buffer, skip: number, types: ReadonlySet<number>): Attributes {
  const found = new Map<number, Buffer>();
  for (let at = skip; at < data.length; at = align(attributeEnd(data, at))) {
    const type = attributeType(data, at);
    if (types.has(type)) found.set(type, data.subarray(at + 4, attributeEnd(data, at)));
  }
  return found;
}

/**
 * The offset at which the attribute at `at` ends, for callers that read too many messages to make a map of each. Throws
 * if there is no attribute.
 */
export function attributeEnd(data: Buffer, at: number): number {
  const length = data.length - at < 4 ? 0 : readU16.call(data, at);
  if (length < 4 || at + length > data.length) throw new RangeError(`not an attribute: ${length} bytes`);
  return at + length;
}

export function attributeType(data: Buffer, at: number): number {
  return readU16.call(data, at + 2) & TYPE_MASK;
}

/** The content of an error message. The errno 0 is an acknowledgement. */
export interface ErrorMessage {
  readonly errno: number;
  /** The kernel's explanation; null if it gives none. */
  readonly text: string | null;
}

/** Reads an error message. Throws if it is malformed. */
export function decodeError({ data, flags }: Message): ErrorMessage {
  const { errno, header } = parseError(data, flags);
  const echoed = (flags & NLM_F.capped) !== 0 ? HEADER_LENGTH : header.length;
  const text =
    (flags & NLM_F.ackTlvs) === 0 ? undefined : attributes(data, align(4 + echoed)).get(EXT_ACK_TEXT);
  return { errno: -errno, text: text === undefined ? null : textOf(text) };
}

const EXT_ACK_TEXT = 1;

/** The errno with which a dump ended; 0 if it is complete. */
export function doneErrno({ data }: Pick<Message, 'data'>): number {
  return data.length < 4 ? 0 : -readS32.call(data, 0);
}

/** The text up to the first zero byte. */
export function textOf(data: Buffer): string {
  const end = data.indexOf(0);
  return data.toString('utf8', 0, end < 0 ? data.length : end);
}
