/**
 * An eBPF ring buffer, by which programs send records to this process. The records are read from shared memory: one page
 * holds the reader's position, the next the writers' position, and then come the data, mapped twice so that no record wraps.
 */
import koffi, { type node } from 'koffi';
import { BpfError, BpfMap } from './ebpf.ts';
import { errno } from './libc.ts';

const libc = koffi.load(null);
const mmap: (
  at: 0,
  bytes: number,
  protection: number,
  flags: number,
  fd: number,
  offset: number,
) => number | bigint = libc.func(
  'intptr_t mmap(uintptr_t at, size_t bytes, int protection, int flags, int fd, long offset)',
);
const munmap: (at: bigint, bytes: number) => number = libc.func('int munmap(uintptr_t at, size_t bytes)');
const pageBytes: () => number = libc.func('int getpagesize()');

const PROTECTION = { read: 1, readWrite: 3 };
const MAP_SHARED = 1;
/** A record starts with its length, whose top bit is set while it is being written. */
const HEADER_BYTES = 8;
const BUSY = 0x8000_0000;

export class BpfRing implements Disposable {
  readonly #name: string;
  readonly #map: BpfMap;
  readonly #mappings: (readonly [at: bigint, bytes: number])[] = [];
  readonly #readerPosition: BigUint64Array;
  readonly #writerPosition: BigUint64Array;
  readonly #words: Uint32Array;
  #poll: node.PollHandle | null = null;

  /** `bytes` is a power of two, and at least a page. Throws BpfError. */
  constructor(name: string, bytes: number) {
    this.#name = name;
    this.#map = new BpfMap({ name, type: 'ring', keyBytes: 0, valueBytes: 0, entries: bytes });
    try {
      const page = pageBytes();
      this.#readerPosition = new BigUint64Array(this.#share(0, page, PROTECTION.readWrite), 0, 1);
      const written = this.#share(page, page + 2 * bytes, PROTECTION.read);
      this.#writerPosition = new BigUint64Array(written, 0, 1);
      this.#words = new Uint32Array(written, page);
    } catch (error) {
      this[Symbol.dispose]();
      throw error;
    }
  }

  get fd(): number {
    return this.#map.fd;
  }

  /** Calls the listener once, as soon as a record is waiting. */
  whenReadable(listener: () => void): void {
    const onReadable = (): void => {
      this.#poll?.stop();
      listener();
    };
    if (this.#poll === null) this.#poll = koffi.node.poll(this.fd, { readable: true }, onReadable);
    else this.#poll.start({ readable: true }, onReadable);
  }

  /** Removes the oldest record and returns a copy of it; null if there is none. */
  take(): Buffer | null {
    if (this.#mappings.length === 0) return null;
    const position = Atomics.load(this.#readerPosition, 0);
    if (position === Atomics.load(this.#writerPosition, 0)) return null;
    const { buffer, byteOffset, byteLength } = this.#words;
    const at = Number(position % BigInt(byteLength / 2));
    const length = Atomics.load(this.#words, at / 4);
    if (length >= BUSY) return null;
    const record = Buffer.from(new Uint8Array(buffer, byteOffset + at + HEADER_BYTES, length));
    Atomics.store(this.#readerPosition, 0, position + BigInt(HEADER_BYTES + 8 * Math.ceil(length / 8)));
    return record;
  }

  [Symbol.dispose](): void {
    this.#poll?.close();
    this.#poll = null;
    for (const [at, bytes] of this.#mappings.splice(0)) munmap(at, bytes);
    this.#map[Symbol.dispose]();
  }

  #share(offset: number, bytes: number, protection: number): ArrayBuffer {
    const at = BigInt(mmap(0, bytes, protection, MAP_SHARED, this.fd, offset));
    if (at === -1n) throw new BpfError('access', `map ${this.#name}`, errno());
    this.#mappings.push([at, bytes]);
    return koffi.view(at, bytes);
  }
}
