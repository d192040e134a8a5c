/**
 * Estimates when replacements of the CA make a join token unusable. A token pins the CA that was current at its creation,
 * and hosts present only the latest few CAs. The cluster does not record which CA a token pins, so this compares dates.
 * They come from several hosts' wall clocks, so the result must never refuse a join. Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { CA_CERTIFICATES_MAX } from '../../config/limits.ts';
import { cached } from '../../lib/collections/immutable.ts';
import { chainOf } from '../certificates/ca-chain.ts';
import { createdByMs, isSuccessor } from '../certificates/certificate-authority.ts';
import type { ClusterTime } from '../state/leases/lease.ts';
import type { CaRecord } from '../state/members/ca.ts';
import { checkToken, type Token } from '../state/members/token.ts';
import type { ClusterState } from '../state/state.ts';

/**
 * The warning begins when a token is this many CA replacements away from being outdated. Replacing the usual three
 * voters causes that many.
 */
const NOTICE_REPLACEMENTS = 3;

/** One moment, in cluster time and by the wall clock. */
export interface Moment {
  readonly time: ClusterTime;
  readonly wallMs: number;
}

/**
 * When each CA was created, the newest first. The first CA of an epoch counts as older than every token,
 * whatever its date.
 */
const creationsOf = cached(({ certificates }: CaRecord): readonly number[] =>
  chainOf(certificates).map((ca) => (isSuccessor(ca) ? createdByMs(ca) : Number.NEGATIVE_INFINITY)),
);

/** How many more replacements of the CA outdate a token; 0 if it is outdated. */
export function replacementsLeft(ca: CaRecord, token: Token, now: Moment): number {
  const createdMs = now.wallMs - (now.time - token.createdAt);
  const replacements = creationsOf(ca).findIndex((caMs) => caMs <= createdMs);
  return replacements === -1 ? 0 : CA_CERTIFICATES_MAX - replacements;
}

export function isNearlyOutdated(left: number): boolean {
  return left <= NOTICE_REPLACEMENTS;
}

/** One warning for all tokens that are outdated, or nearly. */
export function outdatedTokens({ ca, tokens }: ClusterState, now: Moment): Problem | null {
  const ending = [...tokens.values()]
    .filter((token) => checkToken(token, now.time).ok)
    .map((token) => ({ id: token.id, left: replacementsLeft(ca, token, now) }))
    .filter(({ left }) => isNearlyOutdated(left));
  if (ending.length === 0) return null;

  const left = Math.min(...ending.map((token) => token.left));
  const ids = ending.filter((token) => token.left === left).map(({ id }) => id);
  return problem('token-outdated', {
    ids,
    left,
    next: ending.map(({ id }) => id).filter((id) => !ids.includes(id)),
  });
}
