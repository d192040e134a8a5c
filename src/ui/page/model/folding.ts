/**
 * Which applications are unfolded to show their map. A live update may unfold one, but never folds one,
 * because somebody may be reading it.
 */
import type { Tone } from './health.ts';

/**
 * The most applications that one update unfolds. A lost host can break a hundred, whose maps would take too
 * long to draw at every update.
 */
const AUTOMATIC_MAX = 20;

export interface Folding {
  /** Whether the user has unfolded or folded an application, by its key. */
  readonly chosen: ReadonlyMap<string, boolean>;
  /** The applications that have unfolded by themselves since the view was opened. */
  readonly automatic: ReadonlySet<string>;
}

export interface Row {
  readonly key: string;
  readonly tone: Tone;
  readonly hasConnections: boolean;
}

export const ALL_FOLDED: Folding = { chosen: new Map(), automatic: new Set() };

/**
 * Unfolds the applications with a fault, and the results of a search: at most `AUTOMATIC_MAX` of them. When the view
 * opens, it also unfolds the first application that has connections, or else the first of all.
 */
export function unfoldNotable(folding: Folding, rows: readonly Row[], isSearch = false): Folding {
  const showsFirst = folding.automatic.size === 0 || rows.length === 1;
  const first = rows.find(({ hasConnections }) => hasConnections) ?? rows[0];
  const notable = rows.filter(
    (row) => isSearch || (showsFirst && row === first) || row.tone === 'bad' || row.tone === 'stale',
  );
  const keys = notable.slice(0, AUTOMATIC_MAX).map(({ key }) => key);
  return { ...folding, automatic: new Set([...folding.automatic, ...keys]) };
}

export function isUnfolded({ chosen, automatic }: Folding, key: string): boolean {
  return chosen.get(key) ?? automatic.has(key);
}

export function toggled(folding: Folding, key: string): Folding {
  return { ...folding, chosen: new Map(folding.chosen).set(key, !isUnfolded(folding, key)) };
}
