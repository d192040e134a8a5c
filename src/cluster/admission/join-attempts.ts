/**
 * Limits the rate of refused joins for each source address. While an address has to wait, its requests are refused
 * without being checked; other addresses are not affected. A legitimate host may share its address with others
 * through NAT, so each existing token or member that a request names has a separate limit. Refusals are logged, also
 * at a limited rate.
 */
import { TokenBucket, TokenBuckets } from '../../../raft/token-bucket.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { SignedRequest } from '../rpc/rpc.ts';
import { nodeIdOf } from '../state/members/member.ts';
import type { ClusterState } from '../state/state.ts';

/**
 * The rate limit for refused joins from one address. It leaves room for a person who mistypes, or for a script that
 * uses an old token on several hosts behind one NAT address.
 */
const PER_ADDRESS = { burst: 10, intervalMs: 3_000, keysMax: 4_096 };
const LOGGED = { burst: 10, intervalMs: 10_000 };

export interface JoinSource {
  readonly address: string;
  /** The id of the token or member that the request names; null if the cluster knows none. */
  readonly subject: string | null;
}

/** The id of the token or member that a request names; null if the cluster has no such thing. */
export function knownSubject({ tokens, members }: ClusterState, request: SignedRequest): string | null {
  if (request.method === 'join') return tokens.get(request.tokenId)?.id ?? null;
  return members.get(nodeIdOf(request.publicKey))?.nodeId ?? null;
}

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
  refusal({ address, subject }: JoinSource, nowMs: number): UserError | null {
    const waitMs = this.#refused.waitMs(`${address} ${subject}`, nowMs);
    return waitMs === 0 ? null : tooMany(address, waitMs);
  }

  noteRefused({ address, subject }: JoinSource, { code, text }: UserError, nowMs: number): void {
    this.#refused.tryTake(`${address} ${subject}`, nowMs);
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
