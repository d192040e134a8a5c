/**
 * Remembers the datagrams of a netlink dump with the entries decoded from them. A resync lists the same entries as
 * before, byte for byte, and recognising a datagram costs a hundredth of decoding it. For the bytes to match, every
 * dump of one list must use the same sequence number. A changed entry shifts the rest of the dump, so in the later
 * datagrams each message is recognised by itself. The cache does not interpret the bytes.
 */
import { concat } from '../../lib/collections/immutable.ts';

interface CachedDatagram<T> {
  readonly bytes: Buffer;
  readonly entries: readonly T[];
  /** Whether the dump ends with this datagram. */
  readonly isLast: boolean;
}

/** The cache of decoded messages is cleared when its size exceeds the list's length by this factor. */
const MESSAGES_PER_ENTRY_MAX = 1.5;

export class DumpCache<T> {
  /** The sequence number for every dump of this list. No other exchange may use it. */
  readonly seq: number;
  #before: readonly CachedDatagram<T>[] = [];
  #now: CachedDatagram<T>[] = [];
  #list: readonly T[] = [];
  /** The entries of this dump and of earlier dumps, by the bytes of their message. */
  readonly #byMessage = new Map<string, T>();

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

  /** The entry of a message. Calls `decode` only if the message is new. */
  entryOf(message: Buffer, decode: (message: Buffer) => T | null): T | null {
    const key = message.toString('latin1');
    const known = this.#byMessage.get(key);
    if (known !== undefined) return known;
    const entry = decode(message);
    if (entry !== null) this.#byMessage.set(key, entry);
    return entry;
  }

  add(datagram: Buffer, entries: readonly T[], isLast: boolean): void {
    this.#now.push({ bytes: Buffer.from(datagram), entries, isLast });
  }

  /** The whole list. Returns the same object as long as nothing has changed. */
  end(): readonly T[] {
    const { length } = this.#now;
    const isSame = length === this.#before.length && this.#now.every((each, i) => each === this.#before[i]);
    if (!isSame) this.#list = concat(this.#now.map(({ entries }) => entries));
    if (this.#byMessage.size > MESSAGES_PER_ENTRY_MAX * this.#list.length) this.#byMessage.clear();
    this.#before = this.#now;
    return this.#list;
  }
}
