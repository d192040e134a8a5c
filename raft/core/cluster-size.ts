/** The one definition of a large cluster, for the library and for the agent. */
import { FEW_LEARNERS_MAX } from '../limits.ts';
import type { Configuration } from './types.ts';

/**
 * True if there are so many learners that voters must spend less work on each. Learners that are down are
 * included, because all of them may return at once.
 */
export function isLarge({ learners }: Pick<Configuration, 'learners'>): boolean {
  return learners.length > FEW_LEARNERS_MAX;
}
