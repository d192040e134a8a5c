/** The pause before a request to the API server is repeated. */
import { backoffMs } from '../../../lib/backoff.ts';

const FIRST_MS = 100;
const LONGEST_MS = 10_000;

/** Exponential backoff with jitter, so that thousands of nodes do not return to a restarted server at once. */
export function retryPauseMs(failures: number): number {
  return backoffMs(failures, FIRST_MS, LONGEST_MS) * (0.5 + Math.random() / 2);
}
