/**
 * Rejects replayed datagrams. Remembers which of the newest REPLAY_WINDOW_BITS counters were accepted; older counters
 * count as replayed. Call `accept` only after the authentication tag was verified, because a forged counter must not
 * move the window (RFC 6479). The bitmap is a ring buffer, so moving the window clears words and never shifts them.
 */
import { assert } from '../core/types.ts';
import { REPLAY_WINDOW_BITS } from '../limits.ts';

const WORD_BITS = 32;
/** The size of the ring: one word more than the window, because the word of the newest counter is only partly filled. */
const WORDS = REPLAY_WINDOW_BITS / WORD_BITS + 1;

export class ReplayWindow {
  readonly #words = new Uint32Array(WORDS);
  #newest = -1;

  /** The highest accepted counter; -1 before the first. */
  get newest(): number {
    return this.#newest;
  }

  /** Returns true and remembers `counter` if it was not accepted before. */
  accept(counter: number): boolean {
    assert(Number.isSafeInteger(counter) && counter >= 0, `counter out of range: ${counter}`);
    if (counter <= this.#newest - REPLAY_WINDOW_BITS) return false;
    this.#moveTo(counter);
    const word = Math.floor(counter / WORD_BITS) % WORDS;
    const bit = 1 << (counter % WORD_BITS);
    const seen = this.#words[word] ?? 0;
    if ((seen & bit) !== 0) return false;
    this.#words[word] = seen | bit;
    return true;
  }

  /** Clears the words between the old highest counter and the new one. */
  #moveTo(counter: number): void {
    if (counter <= this.#newest) return;
    const from = Math.floor(this.#newest / WORD_BITS);
    const to = Math.floor(counter / WORD_BITS);
    for (let word = Math.max(from + 1, to - WORDS + 1); word <= to; word++) this.#words[word % WORDS] = 0;
    this.#newest = counter;
  }
}
