/** What a check of `doctor` returns: the problems that it has found, or why it was skipped. */
import type { Problem } from '../../../api/status.ts';

export type Verdict = readonly Problem[] | Skipped;

export interface Skipped {
  readonly skipped: string;
}

export const NO_AGENT: Skipped = { skipped: 'only a running agent knows this' };
export const NO_CLUSTER: Skipped = { skipped: 'this host is in no cluster' };
export const NO_SUBNET: Skipped = { skipped: 'this host has no subnet yet' };
export const NO_ENGINE: Skipped = { skipped: 'no Docker engine runs on this host' };
