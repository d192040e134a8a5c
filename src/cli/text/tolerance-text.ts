/** The note that explains why the cluster cannot tolerate the failure of a voter. Pure. */
import type { RaftStatus } from '../../api/status.ts';
import { shortList } from '../../lib/errors.ts';

const NAMED_MAX = 5;

export function toleranceNote(raft: RaftStatus): string {
  return `${toleranceReason(raft)} A lost quorum stops changes such as joins, but containers stay connected.`;
}

function toleranceReason({ voters, learners, limitedByChange, ineligible = [] }: RaftStatus): string {
  if (limitedByChange)
    return 'The voters are being changed. Until that is complete, a quorum also needs a majority of the former voters.';
  if ((voters ?? 0) >= 3)
    return 'The cluster can lose its quorum if another voter fails before all voters are connected to each other.';
  if (ineligible.length > 0) {
    const names = shortList(
      ineligible.map(({ name }) => name),
      NAMED_MAX,
    );
    return `Tolerating a failed voter takes three hosts that accept connections. NAT or a firewall keeps the voters from connecting to ${names}.`;
  }
  return (voters ?? 0) + (learners ?? 0) < 3
    ? 'Tolerating a failed voter takes three hosts.'
    : 'Tolerating a failed voter takes three voters. Hosts that are due to vote are promoted within seconds of joining; for others, run "tsflannel member promote HOST".';
}
