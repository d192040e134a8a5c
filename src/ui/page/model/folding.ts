/** Which applications show their map. A live update may unfold one, but never folds what somebody may be reading. */
import type { Tone } from './health.ts';

/** A lost host can break every application, and all their maps would bury the list. */
const AUTOMATIC_MAX = 3;

export interface Folding {
  /** Whether the user has unfolded or folded an application, by its key. */
  readonly chosen: ReadonlyMap<string, boolean>;
  /** The applications that have unfolded by themselves since the view was opened. */
  readonly automatic: ReadonlySet<string>;
}

export interface Row {
  readonly key: string;
  readonly tone: Tone;
}

export const ALL_FOLDED: Folding = { chosen: new Map(), automatic: new Set() };

/** Unfolds the first failing applications, or the only one. */
export function unfoldNotable(folding: Folding, rows: readonly Row[]): Folding {
  const notable = rows.filter(({ tone }) => rows.length === 1 || tone === 'bad' || tone === 'stale');
  const keys = notable.slice(0, AUTOMATIC_MAX).map(({ key }) => key);
  return { ...folding, automatic: new Set([...folding.automatic, ...keys]) };
}

export function isUnfolded({ chosen, automatic }: Folding, key: string): boolean {
  return chosen.get(key) ?? automatic.has(key);
}

export function toggled(folding: Folding, key: string): Folding {
  return { ...folding, chosen: new Map(folding.chosen).set(key, !isUnfolded(folding, key)) };
}
