/**
 * Remembers the datagrams of a netlink dump with the entries decoded from them. A resync lists the same entries as
 * before, byte for byte, and recognising a datagram costs a hundredth of decoding it. For the bytes to match, every
 * dump of one list must use the same sequence number. A changed entry shifts the rest of the dump, so the later
 * datagrams are decoded again. The cache does not interpret the bytes.
 */

interface CachedDatagram<T> {
  readonly bytes: Buffer;
  readonly entries: readonly T[];
  /** Whether the dump ends with this datagram. */
  readonly isLast: boolean;
}

export class DumpCache<T> {
  /** The sequence number for every dump of this list. No other exchange may use it. */
  readonly seq: number;
  #before: readonly CachedDatagram<T>[] = [];
  #now: CachedDatagram<T>[] = [];
  #list: readonly T[] = [];

  constructor(seq: number) {
    this.seq = seq;
  }

  begin(): void {
    this.#now = [];
  }

  /** The cached datagram, if the previous dump had the same bytes at this position; else null. */
  find(datagram: Buffer): CachedDatagram<T> | null {
    const cached = this.#before[this.#now.length];
    if (cached === undefined || !cached.bytes.equals(datagram)) return null;
    this.#now.push(cached);
    return cached;
  }

  add(datagram: Buffer, entries: readonly T[], isLast: boolean): void {
    this.#now.push({ bytes: Buffer.from(datagram), entries, isLast });
  }

  /** The whole list. Returns the same object as long as nothing has changed. */
  end(): readonly T[] {
    const { length } = this.#now;
    const isSame = length === this.#before.length && this.#now.every((each, i) => each === this.#before[i]);
    if (!isSame) this.#list = this.#now.flatMap(({ entries }) => entries);
    this.#before = this.#now;
    return this.#list;
  }
}
