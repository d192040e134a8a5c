/**
 * Names the hosts that keep a command from using a new feature. The leader enforces the feature level by itself, but an
 * older leader names no hosts, or cannot even read the request.
 */
import { levelError, requestedFeature } from '../../../cluster/leader/level-error.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import { commandVersion, FEATURE_LEVEL, type Proposal } from '../../../cluster/state/command.ts';
import { TsflannelError } from '../../../lib/errors.ts';

/** The error to show for a proposal that has failed with `error`. */
export async function explainLevel(replica: Replica, proposal: Proposal, error: unknown): Promise<unknown> {
  const code = error instanceof TsflannelError ? error.refusal.code : null;
  if (code !== 'feature-level' && code !== 'not-understood') return error;
  const level = commandVersion(proposal);
  if (requestedFeature(proposal) === null || level <= (replica.state?.featureLevel ?? FEATURE_LEVEL))
    return error;
  // A learner has no sessions with other learners, so it cannot tell whether they are responding.
  const isVoter = replica.isVoter();
  // First go by the feature levels recorded for the hosts. If those show no obstacle, the leader keeps no such records
  // and needs a response from every host.
  for (const trustsRecords of [true, false]) {
    const all = await replica.levels.obstacles(level, trustsRecords);
    const obstacles = all.filter(({ isResponding }) => isResponding || isVoter);
    if (obstacles.length > 0) return new TsflannelError(levelError(proposal, obstacles), { cause: error });
  }
  return error;
}
