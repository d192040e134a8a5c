/**
 * Names the hosts that must be upgraded before a feature can be used. The leader enforces the feature level by itself,
 * but a leader of an older version cannot read the request, and so cannot say what is wrong with it.
 */

import type { ClusterState } from '../../cluster/state/state.ts';
import { deadline } from '../../lib/deadline.ts';
import { EXIT, shortList, TsflannelError, userError } from '../../lib/errors.ts';
import type { Operation } from './operation.ts';

const PROBE_TIMEOUT_MS = 2_000;
const NAMED_MAX = 10;

/** Throws TsflannelError (exit 2) if a connected member runs a version that lacks `level`, which `feature` needs. */
export async function requireFeatureLevel(
  { replica, signal }: Operation,
  state: ClusterState,
  level: number,
  feature: string,
): Promise<void> {
  if (level <= state.featureLevel) return;
  const connected = [...state.members.values()].filter(
    ({ replicaId }) => replicaId !== replica.id && replica.hears(replicaId),
  );
  const outdated = await Promise.all(
    connected.map(async ({ replicaId, name }) => {
      const response = await replica.ask(replicaId, { method: 'probe' }, deadline(PROBE_TIMEOUT_MS, signal));
      return response?.kind === 'probe' && response.featureLevel < level ? [name] : [];
    }),
  );
  const names = outdated.flat().sort();
  if (names.length === 0) return;
  throw new TsflannelError(
    userError(
      'feature-level',
      EXIT.usage,
      `${feature} needs a newer version of tsflannel (feature level ${level}) on ${shortList(names, NAMED_MAX)}.`,
      'Upgrade tsflannel on all hosts, then run the command again.',
    ),
  );
}
