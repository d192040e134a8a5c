/**
 * Decides which hosts are to vote, from the member records and the rules of raft/runtime/autopilot.ts. Pure.
 *
 * A host votes if `--peers` named it, it joined with `--voter`, or it was promoted. If `--peers` named nobody, the first
 * three hosts vote. A host that joined with `--learner` or was demoted never votes; any other learner may take the place of
 * a voter that is lost.
 */
import type { Configuration, Membership, PeerHealthReport, ReplicaId } from '../../raft/index.ts';
import { type AutopilotLimits, nextMembership } from '../../raft/index.ts';
import type { Ip } from '../net/ip.ts';
import type { Member } from './member.ts';

/** The bounds on the number of voters. A cluster also grows to `votersMin` by itself if `--peers` named no host. */
export const VOTER_LIMITS: AutopilotLimits = { votersMin: 3, votersMax: 7 };

export interface VotersInput {
  readonly members: Iterable<Member>;
  /** Addresses named by `--peers`. */
  readonly peers: readonly Ip[];
  readonly current: Configuration;
  readonly health: PeerHealthReport;
}

/** The voters and learners to change to next. Null if those in force are right, or a change is still under way. */
export function desiredConfiguration({ members, peers, current, health }: VotersInput): Membership | null {
  const byAge = [...members].sort((a, b) => a.replicaId - b.replicaId);
  const voting = new Set(current.voters);
  const voters = byAge.filter((one) => voting.has(one.replicaId));
  const learners = byAge.filter((one) => !voting.has(one.replicaId));
  const asked = idsOf(learners.filter((one) => one.wantsVoter === true));
  const unasked = idsOf(learners.filter((one) => one.wantsVoter === null));
  // A single voter tolerates no failure, so hosts that are to vote join it as soon as they have caught up.
  const trusted = voters.length === 1 ? asked.filter((id) => health.caughtUp.has(id)) : [];
  const ready = new Set([...health.stable, ...trusted]);
  const room = peers.length > 0 ? 0 : VOTER_LIMITS.votersMin - voters.length;
  const filling = [...asked, ...unasked].filter((id) => ready.has(id)).slice(0, Math.max(0, room));
  return nextMembership({
    configuration: current,
    members: idsOf(byAge),
    wanted: [...asked, ...filling],
    spares: unasked,
    unwanted: new Set(idsOf(voters.filter((one) => one.wantsVoter === false))),
    ready,
    dead: health.dead,
    limits: VOTER_LIMITS,
  });
}

function idsOf(members: readonly Member[]): readonly ReplicaId[] {
  return members.map((one) => one.replicaId);
}
