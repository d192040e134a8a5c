/** Paces the attempts to install firewall rules that keep failing. Pure. */

const FIRST_MS = 1_000;
const LONGEST_MS = 30_000;

/** The pause before firewall rules are tried again that have failed this many times in a row. */
export function retryPauseMs(failures: number): number {
  return Math.min(FIRST_MS * 2 ** (failures - 1), LONGEST_MS);
}
