/**
 * Rate limits by token bucket, for one kind of action or for each of many keys. Pure; the caller passes the time. The
 * agent imports this file too, but it is not part of the library's public interface.
 */

/** Allows `burst` actions at once, then one every `intervalMs`. */
export interface Rate {
  readonly burst: number;
  readonly intervalMs: number;
}

export class TokenBucket {
  readonly #rate: Rate;
  /** The time at which the bucket will be full again. Storing this time avoids a token count that needs refilling. */
  #fullAtMs = Number.NEGATIVE_INFINITY;

  constructor(rate: Rate) {
    this.#rate = rate;
  }

  /** Milliseconds until there is a token; 0 if there is one now. */
  waitMs(nowMs: number): number {
    const { burst, intervalMs } = this.#rate;
    return Math.max(0, this.#fullAtMs - (burst - 1) * intervalMs - nowMs);
  }

  /** Takes a token, borrowing a future token if the bucket is empty. Returns the milliseconds to wait before using it. */
  take(nowMs: number): number {
    const waitMs = this.waitMs(nowMs);
    this.#fullAtMs = Math.max(this.#fullAtMs, nowMs) + this.#rate.intervalMs;
    return waitMs;
  }

  /** Takes a token only if there is one now, and returns whether there was. */
  tryTake(nowMs: number): boolean {
    const isThere = this.waitMs(nowMs) === 0;
    if (isThere) this.take(nowMs);
    return isThere;
  }
}

/**
 * One token bucket for each key, such as an IP address. Keeps only the `keysMax` keys that most recently took a token.
 */
export class TokenBuckets {
  readonly #rate: Rate;
  readonly #keysMax: number;
  readonly #buckets = new Map<string, TokenBucket>();

  constructor({ keysMax, ...rate }: Rate & { readonly keysMax: number }) {
    this.#rate = rate;
    this.#keysMax = keysMax;
  }

  waitMs(key: string, nowMs: number): number {
    return this.#buckets.get(key)?.waitMs(nowMs) ?? 0;
  }

  tryTake(key: string, nowMs: number): boolean {
    const bucket = this.#buckets.get(key) ?? new TokenBucket(this.#rate);
    if (!bucket.tryTake(nowMs)) return false;
    this.#buckets.delete(key); // a Map keeps the order of insertion, so the oldest key stays first
    this.#buckets.set(key, bucket);
    const [oldest] = this.#buckets.keys();
    if (this.#buckets.size > this.#keysMax && oldest !== undefined) this.#buckets.delete(oldest);
    return true;
  }
}
