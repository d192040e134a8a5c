/**
 * Decides which replicas should vote. A pure policy like Consul's autopilot: peer-health.ts reports which peers are
 * ready or dead, and the application says which replicas belong to the cluster and which it wants as voters. The caller
 * asks again after every change, until there is nothing left to change.
 *
 * Every replica starts as a learner. Voters are added in pairs to keep their number odd, because an even number
 * tolerates no more failures than the odd number below it. Dead or unwanted voters are replaced in a single change, but
 * never more than a minority at a time, so that the remaining voters always have a quorum. A dead voter stays until
 * there is a replacement; otherwise the number of voters could shrink to one.
 */
import { isJoint, type Membership, sameIds } from '../core/membership.ts';
import type { Configuration, ReplicaId } from '../core/types.ts';

export interface AutopilotLimits {
  /** The autopilot never demotes voters so that fewer than this number remain. Must be odd. */
  readonly votersMin: number;
  /** The autopilot never adds voters beyond this number. Must be odd. */
  readonly votersMax: number;
}

export interface AutopilotInput {
  /** The configuration in force. */
  readonly configuration: Configuration;
  /** The replicas that belong to the cluster. Any other replica is removed from the configuration. */
  readonly members: Iterable<ReplicaId>;
  /** Learners that should become additional voters, best first. */
  readonly wanted: readonly ReplicaId[];
  /** Learners that may replace a voter, best first. Those in `wanted` are taken first. */
  readonly spares: readonly ReplicaId[];
  /** Replicas that should not vote. */
  readonly unwanted: ReadonlySet<ReplicaId>;
  /** Learners that have caught up and may be promoted now. */
  readonly ready: ReadonlySet<ReplicaId>;
  /** Voters that are not expected back soon. */
  readonly dead: ReadonlySet<ReplicaId>;
  readonly limits: AutopilotLimits;
}

/** The next membership, or null if nothing should change or a change is still in progress. */
export function nextMembership(input: AutopilotInput): Membership | null {
  const { configuration } = input;
  if (isJoint(configuration)) return null;
  const members = new Set(input.members);
  const kept = configuration.voters.filter((voter) => members.has(voter));
  if (kept.length === 0) return null; // no voter is left that could commit a change
  const voters = new Set(nextVoters(input, kept, members));
  const membership = {
    voters: [...voters].sort(ascending),
    learners: [...members.difference(voters)].sort(ascending),
  };
  const isInForce =
    sameIds(membership.voters, configuration.voters) && sameIds(membership.learners, configuration.learners);
  return isInForce ? null : membership;
}

function nextVoters(
  input: AutopilotInput,
  kept: readonly ReplicaId[],
  members: ReadonlySet<ReplicaId>,
): readonly ReplicaId[] {
  const { configuration, limits, ready, unwanted, dead } = input;
  const learning = new Set(configuration.learners);
  const isGood = (id: ReplicaId): boolean => !unwanted.has(id) && !dead.has(id);
  const isReady = (id: ReplicaId): boolean =>
    learning.has(id) && members.has(id) && ready.has(id) && isGood(id);
  const wanted = [...new Set(input.wanted)].filter(isReady);
  const substitutes = [...new Set([...wanted, ...input.spares])].filter(isReady);
  const isEven = kept.length % 2 === 0;
  const without = (going: readonly ReplicaId[]): readonly ReplicaId[] =>
    kept.filter((voter) => !going.includes(voter));

  // The number of voters is even, for example because a voter left the cluster: promote the best learner.
  if (isEven && substitutes.length > 0) return [...kept, ...substitutes.slice(0, 1)];

  const demoted = kept.filter((voter) => unwanted.has(voter));
  const replaceable = [...demoted, ...kept.filter((voter) => dead.has(voter) && !unwanted.has(voter))];
  const exchanged = Math.min(replaceable.length, substitutes.length, minority(kept.length));
  if (exchanged > 0) return [...without(replaceable.slice(0, exchanged)), ...substitutes.slice(0, exchanged)];

  const step = isEven ? 1 : 2;
  if (demoted.length >= step && kept.length - step >= limits.votersMin)
    return without(demoted.slice(0, step));
  if (wanted.length >= step && kept.length + step <= limits.votersMax)
    return [...kept, ...wanted.slice(0, step)];
  return kept;
}

/** The largest number of voters that may be replaced while the others still form a quorum. */
function minority(voters: number): number {
  return Math.floor((voters - 1) / 2);
}

function ascending(a: ReplicaId, b: ReplicaId): number {
  return a - b;
}
