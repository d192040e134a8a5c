/** The pause before a request to the API server is repeated. */
import { backoffMs } from '../../../lib/async/backoff.ts';

const FIRST_MS = 100;
const LONGEST_MS = 10_000;
/**
 * The longest Retry-After that is honoured, so that one wrong response cannot keep a node from learning of new Nodes
 * for long.
 */
const RETRY_AFTER_MS_MAX = 300_000;

/**
 * The pause before a retry: the server's Retry-After plus an exponential backoff. The backoff has jitter, so that
 * thousands of nodes do not return to a restarted server at once.
 */
export function retryPauseMs(failures: number, retryAfterMs = 0): number {
  const backoff = backoffMs(failures, FIRST_MS, LONGEST_MS) * (0.5 + Math.random() / 2);
  return Math.min(retryAfterMs, RETRY_AFTER_MS_MAX) + backoff;
}

/** The header Retry-After in milliseconds. Like client-go, this takes only seconds, and no date. */
export function parseRetryAfter(header = ''): number {
  return /^\d+$/.test(header) ? Number(header) * 1_000 : 0;
}
