/** The short words of `status` for a missing quorum. `doctor` and `--json` have the alternatives. Pure. */
import { isPathUp, type Problem, type Status } from '../status.ts';
import { list, plural } from './definition.ts';

const EFFECT = 'Running containers stay connected, but the cluster cannot be changed.';

/** `missing` has the names of the voters that are not responding. */
export function quorumSummary(
  missing: readonly string[],
  { raft, peers }: Pick<Status, 'raft' | 'peers'>,
): Pick<Problem, 'text' | 'fix'> {
  const voters = raft.voters ?? 0;
  const responding = Math.max(0, voters - missing.length);
  const needed = Math.floor(voters / 2) + 1 - responding;
  if (needed <= 0 || missing.length === 0)
    return {
      text: `No leader among ${plural(voters, 'voter')}. ${EFFECT}`,
      fix: 'An election takes seconds, and longer on slow disks. If this lasts, run "tsflannel doctor".',
    };

  const cause = `${list(missing)} ${missing.length === 1 ? 'is' : 'are'} not responding`;
  const running = missing.filter((name) => peers.some((peer) => peer.name === name && isPathUp(peer.path)));
  const step =
    running.length >= needed
      ? `Start the agent on ${someOf(needed, running)}: "systemctl start tsflannel".`
      : `Start ${someOf(needed, missing)}.`;

  return {
    text: `No quorum with ${responding} of ${plural(voters, 'voter')}: ${cause}. ${EFFECT}`,
    fix: `${step} If a voter is already running, has a new address or is permanently lost, see "tsflannel doctor".`,
  };
}

function someOf(count: number, names: readonly string[]): string {
  if (count >= names.length) return names.join(' and ');
  return count === 1 ? names.join(' or ') : `${count} of ${names.join(', ')}`;
}
