/** The one definition of a large cluster, for the library and for the agent. */
import { FEW_LEARNERS_MAX } from '../limits.ts';
import type { Configuration } from './types.ts';

/** Whether voters must save work for each learner. Learners that are down count, because all may return at once. */
export function isLarge({ learners }: Pick<Configuration, 'learners'>): boolean {
  return learners.length > FEW_LEARNERS_MAX;
}
