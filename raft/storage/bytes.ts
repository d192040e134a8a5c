/**
 * A writer and a reader for binary formats, big-endian, used for the disk and for the network. The reader checks each
 * length against the remaining bytes before it uses it, and throws a DecodeError for everything that does not parse.
 */

/**
 * Thrown for bytes that do not follow their format. Sockets and disks can deliver such bytes, so this is not a bug, and
 * the caller decides how to handle it.
 */
export class DecodeError extends Error {
  override readonly name = 'DecodeError';
}

const TWO_32 = 2 ** 32;

/**
 * Copies bytes, also those of a Buffer, into a plain Uint8Array with memory of its own. A copy in Buffer's shared pool
 * would keep 64 KiB alive for as long as its entry is in the log.
 */
export function copyBytes(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes);
}

export class ByteWriter {
  /** The output, from the shared pool of Buffer: allocating and clearing memory would cost more than most writes. */
  #bytes: Buffer;
  #length = 0;

  /** `capacity` is only a first guess; the buffer grows. */
  constructor(capacity = 256) {
    this.#bytes = Buffer.allocUnsafe(capacity);
  }

  u8(n: number): void {
    const at = this.#reserve(1);
    this.#bytes.writeUInt8(n, at);
  }

  u16(n: number): void {
    const at = this.#reserve(2);
    this.#bytes.writeUInt16BE(n, at);
  }

  u32(n: number): void {
    const at = this.#reserve(4);
    this.#bytes.writeUInt32BE(n, at);
  }

  /** Writes `n`, which must be a safe integer, although the format has room for 64 bits. */
  u64(n: number): void {
    const at = this.#reserve(8);
    this.#bytes.writeUInt32BE(Math.floor(n / TWO_32), at);
    this.#bytes.writeUInt32BE(n % TWO_32, at + 4);
  }

  raw(bytes: Uint8Array): void {
    const at = this.#reserve(bytes.length);
    this.#bytes.set(bytes, at);
  }

  get length(): number {
    return this.#length;
  }

  /** Returns what was written, as a view that is valid until the next write. */
  finish(): Buffer {
    return this.#length === this.#bytes.length ? this.#bytes : this.#bytes.subarray(0, this.#length);
  }

  /** Makes room for `size` bytes and returns their offset. May replace `#bytes`, so call it before using that field. */
  #reserve(size: number): number {
    const at = this.#length;
    this.#length += size;
    if (this.#length > this.#bytes.length) {
      const grown = Buffer.allocUnsafe(Math.max(this.#length, this.#bytes.length * 2));
      grown.set(this.#bytes);
      this.#bytes = grown;
    }
    return at;
  }
}

export class ByteReader {
  readonly #bytes: Uint8Array;
  readonly #view: DataView;
  #offset = 0;

  constructor(bytes: Uint8Array) {
    // A Buffer's `slice` returns a view, unlike that of other typed arrays. Use a plain Uint8Array.
    this.#bytes = new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.byteLength);
    this.#view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  }

  u8(): number {
    return this.#view.getUint8(this.#take(1));
  }

  u16(): number {
    return this.#view.getUint16(this.#take(2));
  }

  u32(): number {
    return this.#view.getUint32(this.#take(4));
  }

  u64(): number {
    const at = this.#take(8);
    const n = this.#view.getUint32(at) * TWO_32 + this.#view.getUint32(at + 4);
    if (!Number.isSafeInteger(n)) throw new DecodeError('a 64-bit number is larger than 2^53 - 1');
    return n;
  }

  /** Reads `size` bytes as a view into the input. */
  raw(size: number): Uint8Array {
    const at = this.#take(size);
    return this.#bytes.subarray(at, at + size);
  }

  /** Reads `size` bytes as a copy, for data that must outlive the input. */
  copy(size: number): Uint8Array {
    return copyBytes(this.raw(size));
  }

  get remaining(): number {
    return this.#bytes.length - this.#offset;
  }

  /** Throws if bytes are left over. */
  end(): void {
    if (this.remaining !== 0) throw new DecodeError(`${this.remaining} unexpected trailing bytes`);
  }

  #take(size: number): number {
    if (size > this.remaining) {
      throw new DecodeError(
        `${size} bytes expected at offset ${this.#offset}, but only ${this.remaining} are left`,
      );
    }
    const at = this.#offset;
    this.#offset += size;
    return at;
  }
}
