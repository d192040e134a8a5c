/**
 * The short message that `status` prints for a missing quorum. `doctor` and `--json` list the alternative fixes.
 * Pure.
 */
import { isPathUp, type Problem, reachesNobody, type Status, soundPeers } from '../status.ts';
import { list, plural } from './definition.ts';

type Cluster = Pick<Status, 'raft' | 'peers' | 'problems'>;

/** What restores a majority: waiting, or starting `needed` of these agents or hosts. */
interface Step {
  readonly starts: 'nothing' | 'agents' | 'hosts';
  readonly needed: number;
  readonly names: readonly string[];
}

/** The text and fix for a missing quorum. `missing` has the names of the voters that are not responding. */
export function quorumSummary(missing: readonly string[], cluster: Cluster): Pick<Problem, 'text' | 'fix'> {
  const voters = plural(cluster.raft.voters ?? 0, 'voter');
  const { starts, needed, names } = quorumStep(missing, cluster);
  if (starts === 'nothing')
    return {
      text: `No leader among ${voters}. ${effectOn(cluster)}`,
      fix: 'An election takes seconds, and longer on slow disks. If this lasts, run "tsflannel doctor".',
    };

  const cause = `${list(missing)} ${missing.length === 1 ? 'is' : 'are'} not responding`;
  const step =
    starts === 'agents'
      ? `Start the agent on ${someOf(needed, names)}: "systemctl enable --now tsflannel".`
      : `Start ${someOf(needed, names)}.`;
  const check = cluster.problems.some(reachesNobody)
    ? 'First check the network connection of this host, which reaches no other. '
    : '';

  return {
    text: `No quorum with ${responding(missing, cluster)} of ${voters}: ${cause}. ${effectOn(cluster)}`,
    fix: `${check}${step} If a voter is already running, has a new address or is permanently lost, see "tsflannel doctor".`,
  };
}

export function quorumStep(missing: readonly string[], cluster: Cluster): Step {
  const { raft, peers } = cluster;
  const needed = Math.floor((raft.voters ?? 0) / 2) + 1 - responding(missing, cluster);
  if (needed <= 0 || missing.length === 0) return { starts: 'nothing', needed: 0, names: [] };

  const running = missing.filter((name) => peers.some((peer) => peer.name === name && isPathUp(peer.path)));
  return running.length >= needed
    ? { starts: 'agents', needed, names: running }
    : { starts: 'hosts', needed, names: missing };
}

function responding(missing: readonly string[], { raft }: Cluster): number {
  return Math.max(0, (raft.voters ?? 0) - missing.length);
}

/**
 * Says what the missing quorum means for containers. Containers are said to be connected only if every path
 * is known to be up, and no other error may cut them off.
 */
function effectOn({ peers, problems }: Cluster): string {
  const cutOff = problems.flatMap(({ code, peers = [] }) => (code === 'peer-down' ? peers : []));
  if (cutOff.length > 0) return `Containers cannot reach ${list(cutOff)}, and the cluster cannot be changed.`;

  const sound = soundPeers(peers);
  const arePathsUp = peers.every((peer) => peer.gone || sound.includes(peer));
  const errors = problems.filter(({ severity }) => severity === 'error');
  return arePathsUp && errors.every(({ code, explainedBy = code }) => explainedBy === 'no-quorum')
    ? 'Running containers stay connected, but the cluster cannot be changed.'
    : 'The cluster cannot be changed.';
}

function someOf(count: number, names: readonly string[]): string {
  if (count >= names.length) return names.join(' and ');
  return count === 1 ? names.join(' or ') : `${count} of ${names.join(', ')}`;
}
