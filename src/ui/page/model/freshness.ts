/** Decides whether the data on the page is current. Pure. */
import type { UserError } from '../../../lib/errors.ts';

export type Failure = Pick<UserError, 'text' | 'fix'>;

/**
 * How long data counts as current after the server has confirmed it, which it does every few seconds. Time
 * decides, and not only errors, because a hidden tab and a sleeping computer get none.
 */
export const CURRENT_MS = 30_000;

/** The state of one document that the page follows. */
export interface Feed {
  /** When the server last sent or confirmed the document, as Unix time; null before that. */
  readonly confirmedMs: number | null;
  /** Why the last request failed; null if it did not. */
  readonly failure: Failure | null;
}

export interface Outdated {
  readonly reason: Failure;
  /** When the oldest data on the page was current, as Unix time; null if the page has none. */
  readonly sinceMs: number | null;
}

const WAITING: Failure = { text: 'Waiting for a response from "tsflannel ui".', fix: '' };

/** Why and since when the page is outdated; null if it is current. */
export function outdatedState(feeds: readonly Feed[], nowMs: number): Outdated | null {
  const times = feeds.flatMap(({ confirmedMs }) => confirmedMs ?? []);
  const sinceMs = times.length === 0 ? null : Math.min(...times);
  const [failure] = feeds.flatMap((feed) => feed.failure ?? []);
  const isOld = sinceMs !== null && nowMs - sinceMs > CURRENT_MS;
  return failure !== undefined || isOld ? { reason: failure ?? WAITING, sinceMs } : null;
}
