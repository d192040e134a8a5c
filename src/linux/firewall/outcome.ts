/** What a driver reports after it has compared the kernel with the wanted rules or settings. Pure. */

/**
 * What a driver has done. `updated`: the driver has applied a change in the desired state. `repaired`: the driver
 * has restored something that was in place until another program changed it.
 */
export type Outcome = 'unchanged' | 'updated' | 'repaired';

/** The outcome of several steps together. */
export function combine(...outcomes: readonly Outcome[]): Outcome {
  if (outcomes.includes('repaired')) return 'repaired';
  return updatedIf(outcomes.includes('updated'));
}

/** The outcome of a step that never repairs, such as a removal. */
export function updatedIf(hasChanged: boolean): Outcome {
  return hasChanged ? 'updated' : 'unchanged';
}
