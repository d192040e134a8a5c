/**
 * Verifies the files of LevelDB. Its Node binding leaves LevelDB's own checks off, and a damaged index of a table would
 * then abort the whole process. Pure.
 *
 * The MANIFEST lists the tables in use. Other tables are leftovers of a crash, and their content does not matter. A
 * crash may leave an incomplete record at the end of the MANIFEST; reading stops there, as in LevelDB. All numbers are
 * little-endian.
 *
 *   MANIFEST  records, none of which crosses a boundary of 32 KiB:
 *             masked CRC-32C of the rest u32 | length u16 | type u8 | edits, each a tag and its fields
 *   table     blocks of data | filter block | metaindex block | index block | footer of 48 bytes
 *   block     content | type u8 | masked CRC-32C of both u32
 */
import { DecodeError } from './bytes.ts';

class Cursor {
  readonly #bytes: Buffer;
  #at = 0;

  constructor(bytes: Buffer) {
    this.#bytes = bytes;
  }

  get isAtEnd(): boolean {
    return this.#at >= this.#bytes.length;
  }

  skip(size: number): void {
    this.#at += size;
  }

  /** Reads a varint: a number stored as seven bits per byte, lowest bits first. */
  varint(): number {
    let value = 0;
    for (let scale = 1; scale <= 2 ** 49; scale *= 128) {
      const byte = this.#bytes[this.#at++];
      if (byte === undefined) throw new DecodeError('truncated varint');
      value += (byte & 0x7f) * scale;
      if (byte < 0x80) return value;
    }
    throw new DecodeError('varint too long');
  }
}

/** Masks a checksum as LevelDB stores it, because a checksum over data that contains its own checksum is weak. */
export function masked(crc: number): number {
  return (((crc >>> 15) | (crc << 17)) + 0xa282ead8) >>> 0;
}

const CASTAGNOLI = Int32Array.from({ length: 256 }, (_, byte) => {
  let remainder = byte;
  for (let bit = 0; bit < 8; bit++) {
    remainder = (remainder & 1) === 1 ? (remainder >>> 1) ^ 0x82f63b78 : remainder >>> 1;
  }
  return remainder;
});

/** CRC-32C, which node:zlib does not offer. */
export function crc32c(bytes: Uint8Array): number {
  let crc = -1;
  for (let i = 0; i < bytes.length; i++) {
    crc = (CASTAGNOLI[(crc ^ (bytes[i] ?? 0)) & 0xff] ?? 0) ^ (crc >>> 8);
  }
  return ~crc >>> 0;
}

const BLOCK_BYTES = 32_768;
const HEADER_BYTES = 7;
const TYPE = { full: 1, first: 2, middle: 3, last: 4 } as const;

/** The field types of each kind of edit in LevelDB's MANIFEST, by the edit's tag. */
const FIELDS: Readonly<Record<number, readonly ('number' | 'string')[]>> = {
  1: ['string'],
  2: ['number'],
  3: ['number'],
  4: ['number'],
  5: ['number', 'string'],
  6: ['number', 'number'],
  7: ['number', 'number', 'number', 'string', 'string'],
  9: ['number'],
};
const DELETED_FILE = 6;
const NEW_FILE = 7;

/** Returns the numbers of the tables in use. */
export function liveTables(manifest: Buffer): ReadonlySet<number> {
  const live = new Set<number>();
  try {
    for (const edits of records(manifest)) applyEdits(edits, live);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
  }
  return live;
}

function applyEdits(edits: Buffer, live: Set<number>): void {
  const from = new Cursor(edits);
  while (!from.isAtEnd) {
    const tag = from.varint();
    const fields = FIELDS[tag];
    if (fields === undefined) throw new DecodeError(`unknown manifest tag ${tag}`);
    const numbers: number[] = [];
    for (const field of fields) {
      const number = from.varint();
      if (field === 'string') from.skip(number);
      else numbers.push(number);
    }
    const file = numbers[1] ?? 0;
    if (tag === NEW_FILE) live.add(file);
    if (tag === DELETED_FILE) live.delete(file);
  }
}

function* records(file: Buffer): Generator<Buffer, void> {
  let parts: Buffer[] = [];
  for (let at = 0; at + HEADER_BYTES <= file.length;) {
    const left = BLOCK_BYTES - (at % BLOCK_BYTES);
    if (left < HEADER_BYTES) {
      at += left;
      continue;
    }
    const size = file.readUInt16LE(at + 4);
    const end = at + HEADER_BYTES + size;
    const typeAndPart = file.subarray(at + 6, end);
    if (end > file.length || file.readUInt32LE(at) !== masked(crc32c(typeAndPart))) return;
    const type = typeAndPart[0];
    const part = typeAndPart.subarray(1);
    parts = type === TYPE.full || type === TYPE.first ? [part] : [...parts, part];
    if (type === TYPE.full || type === TYPE.last) yield Buffer.concat(parts);
    at = end;
  }
}

const FOOTER_BYTES = 48;
const TRAILER_BYTES = 5;
const MAGIC = Buffer.from('57fb808b247547db', 'hex');
const NOT_COMPRESSED = 0;

interface BlockHandle {
  readonly offset: number;
  readonly size: number;
}

/** True if all checksums of the table are right. */
export function isTableIntact(file: Buffer): boolean {
  try {
    verifyTable(file);
    return true;
  } catch (error) {
    if (error instanceof DecodeError) return false;
    throw error;
  }
}

function verifyTable(file: Buffer): void {
  const end = file.length - FOOTER_BYTES;
  if (end < 0 || !file.subarray(-MAGIC.length).equals(MAGIC)) throw new DecodeError('missing table footer');
  const footer = new Cursor(file.subarray(end));
  const metaindex = handleAt(footer);
  const index = handleAt(footer);
  const handles = [
    ...handlesIn(verifiedBlock(file, metaindex)),
    ...handlesIn(verifiedBlock(file, index)),
    metaindex,
    index,
  ];
  let next = 0;
  for (const handle of handles.toSorted((a, b) => a.offset - b.offset)) {
    if (handle.offset !== next) throw new DecodeError(`no block starts at ${next}`);
    verifiedBlock(file, handle);
    next += handle.size + TRAILER_BYTES;
  }
  if (next !== end) throw new DecodeError('the blocks do not fill the file');
}

function verifiedBlock(file: Buffer, { offset, size }: BlockHandle): Buffer {
  if (offset + size + TRAILER_BYTES > file.length) throw new DecodeError('a block is outside the file');
  const contentAndType = file.subarray(offset, offset + size + 1);
  if (contentAndType[size] !== NOT_COMPRESSED) throw new DecodeError('a block is compressed');
  if (file.readUInt32LE(offset + size + 1) !== masked(crc32c(contentAndType))) {
    throw new DecodeError('the checksum of a block is wrong');
  }
  return file.subarray(offset, offset + size);
}

/** Reads the values of an index block. The list of restart points at its end is skipped. */
function handlesIn(block: Buffer): BlockHandle[] {
  const restarts = block.length < 4 ? 0 : block.readUInt32LE(block.length - 4);
  const entries = new Cursor(block.subarray(0, Math.max(0, block.length - 4 * (restarts + 1))));
  const handles: BlockHandle[] = [];
  while (!entries.isAtEnd) {
    entries.varint();
    const keyBytes = entries.varint();
    entries.varint();
    entries.skip(keyBytes);
    handles.push(handleAt(entries));
  }
  return handles;
}

function handleAt(from: Cursor): BlockHandle {
  return { offset: from.varint(), size: from.varint() };
}
