/** Decides whether the data on the page is current. Pure. */
import type { UserError } from '../../../lib/errors.ts';

export interface Failure extends Pick<UserError, 'text' | 'fix'> {
  readonly code?: string;
}

/** The code of a request that has not reached `tsflannel ui`, or has had no response. */
export const UI_UNREACHABLE = 'ui-unreachable';
const AGENT_CODES: readonly unknown[] = ['agent-not-running', 'agent-gone', 'agent-silent'];

/** Whether a request has failed at the agent of the host that serves the web UI, whichever host it was about. */
export function lacksOwnAgent({ code }: Failure): boolean {
  return AGENT_CODES.includes(code);
}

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
