/** Splits a JSON array into its items while it arrives, so that memory is bounded by one item and not by the array. */
import { DecodeError } from '../../lib/text/strict-json.ts';

export interface JsonItem {
  /** The item's JSON text; only its beginning if it is cut. */
  readonly text: string;
  readonly isCut: boolean;
}

const [QUOTE, BACKSLASH, COMMA, OPEN_ARRAY, CLOSE_ARRAY, OPEN_OBJECT, CLOSE_OBJECT] = Buffer.from('"\\,[]{}');
const SPACE = 0x20;
const DEPTH_MAX = 1_000;

/** Yields the items of the array in `chunks`, each cut to `itemBytesMax`. Throws DecodeError if it is no array. */
export async function* jsonItems(
  chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  itemBytesMax: number,
): AsyncGenerator<JsonItem, void> {
  const splitter = new Splitter(itemBytesMax);
  for await (const chunk of chunks) yield* splitter.push(chunk);
  if (!splitter.isComplete) throw new DecodeError('not a complete JSON array');
}

class Splitter {
  isComplete = false;
  readonly #itemBytesMax: number;
  #depth = 0;
  #isInString = false;
  #isEscaped = false;
  #parts: Uint8Array[] = [];
  #length = 0;

  constructor(itemBytesMax: number) {
    this.#itemBytesMax = itemBytesMax;
  }

  /** Returns the items that end in `chunk`. */
  push(chunk: Uint8Array): readonly JsonItem[] {
    const items: JsonItem[] = [];
    let start = 0;
    for (let at = 0; at < chunk.length; at++) {
      const byte = chunk[at] ?? 0;
      if (this.#isEscaped) this.#isEscaped = false;
      else if (this.#isInString) {
        this.#isEscaped = byte === BACKSLASH;
        this.#isInString = byte !== QUOTE;
      } else if (byte <= SPACE) continue;
      else if (this.#depth === 0) {
        if (byte !== OPEN_ARRAY || this.isComplete) throw new DecodeError('not a JSON array');
        this.#depth = 1;
        start = at + 1;
      } else if (this.#depth === 1 && (byte === COMMA || byte === CLOSE_ARRAY)) {
        this.#keep(chunk.subarray(start, at));
        items.push(...this.#take());
        start = at + 1;
        this.isComplete = byte === CLOSE_ARRAY;
        if (this.isComplete) this.#depth = 0;
      } else if (byte === QUOTE) this.#isInString = true;
      else if (byte === OPEN_ARRAY || byte === OPEN_OBJECT) {
        if (++this.#depth > DEPTH_MAX) throw new DecodeError(`nested more than ${DEPTH_MAX} levels deep`);
      } else if (byte === CLOSE_ARRAY || byte === CLOSE_OBJECT) this.#depth--;
    }
    if (this.#depth > 0) this.#keep(chunk.subarray(start));
    return items;
  }

  #keep(bytes: Uint8Array): void {
    const room = this.#itemBytesMax - this.#length;
    if (room > 0) this.#parts.push(bytes.subarray(0, room));
    this.#length += bytes.length;
  }

  /** Returns the item kept so far, or nothing for the inside of an empty array. */
  #take(): readonly JsonItem[] {
    const item = { text: Buffer.concat(this.#parts).toString(), isCut: this.#length > this.#itemBytesMax };
    [this.#parts, this.#length] = [[], 0];
    return item.text.trim() === '' ? [] : [item];
  }
}
