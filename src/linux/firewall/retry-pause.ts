/** Paces the attempts to install firewall rules that keep failing. Pure. */
import { backoffMs } from '../../lib/async/backoff.ts';

const FIRST_MS = 1_000;
const LONGEST_MS = 30_000;

/** The pause before firewall rules are tried again that have failed this many times in a row. */
export function retryPauseMs(failures: number): number {
  return backoffMs(failures, FIRST_MS, LONGEST_MS);
}
