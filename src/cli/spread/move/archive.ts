/**
 * Follows the headers of a tar archive, to count its content and to tell whether it is complete. It extracts nothing.
 * Simpler checks fail: extractors accept an archive that is cut off between two entries, and zeros in a file look
 * like the end marker. Pure.
 */
const BLOCK_BYTES = 512;
const END_BLOCKS = 2;
/** The largest extended header, which holds one entry's long names and attributes. */
const EXTENDED_BYTES_MAX: number = 1 << 20;
const EMPTY_BLOCK = Buffer.alloc(BLOCK_BYTES);

const SIZE_FIELD = [124, 136] as const;
const TYPE_OFFSET = 156;
const LINK_FIELD = [157, 257] as const;

export class MalformedArchive extends Error {}

export class ArchiveCounter {
  /** The bytes that have passed, with headers. */
  archiveBytes = 0;
  /** The sizes of the files and symbolic links, which is how Docker measures a volume. */
  contentBytes = 0;
  #emptyBlocks = 0;
  /** The bytes of a file that have yet to pass. */
  #toSkip = 0;
  /** The header that is being collected. An extended header's records are collected in the same way. */
  #buffer = Buffer.alloc(BLOCK_BYTES);
  #filled = 0;
  #isExtended = false;
  /** The records of the extended header that precedes the next entry. */
  #records: ReadonlyMap<string, string> = new Map();

  get isComplete(): boolean {
    return this.#emptyBlocks >= END_BLOCKS;
  }

  /** Takes the next bytes. Throws MalformedArchive. */
  add(chunk: Buffer): void {
    this.archiveBytes += chunk.length;
    for (let offset = 0; offset < chunk.length; ) {
      const skipped = Math.min(this.#toSkip, chunk.length - offset);
      this.#toSkip -= skipped;
      const copied = chunk.copy(this.#buffer, this.#filled, offset + skipped);
      offset += skipped + copied;
      this.#filled += copied;
      if (this.#filled === this.#buffer.length) this.#interpret();
    }
  }

  #interpret(): void {
    const collected = this.#buffer;
    const wasExtended = this.#isExtended;
    this.#expect(BLOCK_BYTES, false);
    if (wasExtended) this.#records = recordsIn(collected.toString('latin1'));
    else if (collected.equals(EMPTY_BLOCK)) this.#emptyBlocks++;
    else if (this.#emptyBlocks > 0) throw new MalformedArchive('it continues after its end');
    else this.#countEntry(collected);
  }

  #countEntry(header: Buffer): void {
    const type = header.toString('latin1', TYPE_OFFSET, TYPE_OFFSET + 1);
    const size = Number(this.#records.get('size') ?? sizeIn(header));
    if (!Number.isSafeInteger(size) || size < 0 || (type === 'x' && size > EXTENDED_BYTES_MAX))
      throw new MalformedArchive('an entry has an invalid size');
    const padded = Math.ceil(size / BLOCK_BYTES) * BLOCK_BYTES;

    if (type === 'x' && size > 0) this.#expect(padded, true);
    else this.#toSkip = padded;
    if (type === '0') this.contentBytes += size;
    if (type === '2')
      this.contentBytes += (this.#records.get('linkpath') ?? textIn(header, LINK_FIELD)).length;
    this.#records = new Map();
  }

  #expect(bytes: number, isExtended: boolean): void {
    this.#buffer = Buffer.allocUnsafe(bytes);
    this.#filled = 0;
    this.#isExtended = isExtended;
  }
}

function textIn(header: Buffer, [start, end]: readonly [number, number]): string {
  return header.toString('latin1', start, end).split('\0', 1)[0] ?? '';
}

/**
 * The size in an entry's header. Docker writes the POSIX format, in which a size of 8 GiB or more is in the extended
 * header.
 */
function sizeIn(header: Buffer): number {
  return Number(`0o${textIn(header, SIZE_FIELD).trim()}`);
}

/** Parses records of the form `LENGTH KEY=VALUE\n`, in which the length counts the whole record. */
function recordsIn(text: string): ReadonlyMap<string, string> {
  const records = new Map<string, string>();
  for (let rest = text; ; ) {
    const [prefix, length, key] = /^([1-9]\d*) ([^=]+)=/.exec(rest) ?? [];
    if (prefix === undefined || key === undefined) return records;
    records.set(key, rest.slice(prefix.length, Number(length) - 1));
    rest = rest.slice(Number(length));
  }
}
