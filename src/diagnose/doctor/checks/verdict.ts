/** What a check of `doctor` returns: the problems that it has found, or why it was skipped. */
import type { Problem } from '../../../api/status.ts';

export type Verdict = readonly Problem[] | Skipped;

export interface Skipped {
  readonly skipped: string;
}

export const NO_AGENT: Skipped = { skipped: 'requires a running agent' };
export const NO_CLUSTER: Skipped = { skipped: 'the data directory belongs to no cluster' };
export const NO_SUBNET: Skipped = { skipped: 'this host has no subnet yet' };
export const NO_ENGINE: Skipped = { skipped: 'Docker is not running on this host' };
