/**
 * The problem of `--allow-from` entries that match no running container. `network update` also shows it before it
 * enforces a network's list.
 */
import { ALLOW_FROM_LABEL } from '../../config/domain.ts';
import { defineForRaft, list } from './definition.ts';

export interface UnmatchedEntry {
  readonly entry: string;
  /** A similar entry that matches a running container. */
  readonly nearest: string | null;
}

export function unmatchedText(network: string, unmatched: readonly UnmatchedEntry[]): string {
  const entries = list(unmatched.map(({ entry }) => entry));
  const nearest = unmatched.flatMap((each) => each.nearest ?? []);
  const hint = nearest.length === 0 ? '' : ` The nearest match is ${list(nearest)}.`;
  return `No running container on network ${network} matches ${entries} of --allow-from.${hint}`;
}

const EXAMPLE: readonly UnmatchedEntry[] = [{ entry: 'traefik/traefik', nearest: 'edge/traefik' }];

export const ALLOW_FROM_PROBLEMS = {
  'allow-from-unmatched': defineForRaft({
    title: 'Entry of --allow-from matches no container',
    severity: 'warning',
    check: 'D24',
    examples: [{ network: 'web', unmatched: EXAMPLE }],
    text: ({ network, unmatched }) => unmatchedText(network, unmatched),
    fix: ({ network }) =>
      `Start the container, or give the corrected list to "tsflannel network update ${network} --allow-from". A job that runs only at times belongs in the label ${ALLOW_FROM_LABEL} of its servers.`,
  }),
};
