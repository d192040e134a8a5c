/**
 * Limits the rate of refused joins for each source address. While an address has to wait, its requests are refused
 * without being checked; other addresses are not affected. Refusals are logged, also at a limited rate.
 */
import { TokenBucket, TokenBuckets } from '../../../raft/token-bucket.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import type { Log } from '../../lib/log.ts';

/**
 * The rate limit for refused joins from one address. It leaves room for a person who mistypes, or for a script that
 * uses an old token on several hosts behind one NAT address.
 */
const PER_ADDRESS = { burst: 10, intervalMs: 3_000, keysMax: 4_096 };
const LOGGED = { burst: 10, intervalMs: 10_000 };

export class JoinAttempts {
  readonly #refused = new TokenBuckets(PER_ADDRESS);
  readonly #logged = new TokenBucket(LOGGED);
  readonly #log: Pick<Log, 'warn'>;
  /** The number of refusals that were not logged since the last one that was. */
  #suppressed = 0;

  constructor(log: Pick<Log, 'warn'>) {
    this.#log = log;
  }

  /** The refusal for an address that has to wait; null if this address may try to join now. */
  refusal(address: string, nowMs: number): UserError | null {
    const waitMs = this.#refused.waitMs(address, nowMs);
    return waitMs === 0 ? null : tooMany(address, waitMs);
  }

  noteRefused(address: string, { code, text }: UserError, nowMs: number): void {
    this.#refused.tryTake(address, nowMs);
    if (!this.#logged.tryTake(nowMs)) {
      this.#suppressed += 1;
      return;
    }
    this.#log.warn('join-refused', text, { code, from: address, untold: this.#suppressed });
    this.#suppressed = 0;
  }
}

function tooMany(address: string, waitMs: number): UserError {
  return userError(
    'too-many-attempts',
    EXIT.refused,
    `Too many failed join attempts from ${address}.`,
    `Wait ${Math.ceil(waitMs / 1_000)} s, then join with a token from "tsflannel token create".`,
  );
}
