/** The names of all shards of a selection in one map. */
import { selectNames } from '../../../src/services/dns/intercept/name-selection.ts';
import type { OutageAction } from '../../../src/services/dns/intercept/ruleset.ts';

export function interceptedNames(
  ...inputs: Parameters<typeof selectNames>
): ReadonlyMap<string, OutageAction> {
  return new Map(selectNames(...inputs).shards.flatMap((shard) => [...shard]));
}
