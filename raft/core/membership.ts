/**
 * Plans membership changes with pure functions. A change of voters always takes two steps, with a joint
 * configuration in between; a change of learners alone affects no quorum and takes one step. Whether a change
 * may start now is decided in leader.ts.
 */
import type { Configuration, ReplicaId } from './types.ts';

export const EMPTY_CONFIGURATION: Configuration = { voters: [], outgoing: [], learners: [] };

export interface Membership {
  readonly voters: readonly ReplicaId[];
  readonly learners: readonly ReplicaId[];
}

export type Plan =
  | { readonly kind: 'planned'; readonly configuration: Configuration }
  | { readonly kind: 'invalid'; readonly reason: string };

export function isJoint(configuration: Configuration): boolean {
  return configuration.outgoing.length > 0;
}

/** True if `id` counts in elections and for commits, in either half of a joint configuration. */
export function isVoter(configuration: Configuration, id: ReplicaId): boolean {
  return configuration.voters.includes(id) || configuration.outgoing.includes(id);
}

export function isMember(configuration: Configuration, id: ReplicaId): boolean {
  return isVoter(configuration, id) || configuration.learners.includes(id);
}

/** All voters and learners, sorted: everybody whom the leader replicates to, and the leader itself. */
export function members(configuration: Configuration): readonly ReplicaId[] {
  return sorted([...configuration.voters, ...configuration.outgoing, ...configuration.learners]);
}

/** The next configuration on the way from `current` to `target`. It is joint if the voters change. */
export function planChange(current: Configuration, target: Membership): Plan {
  const voters = sorted(target.voters);
  const learners = sorted(target.learners);

  if (isJoint(current)) return invalid('the current configuration is joint');
  if (voters.length === 0) return invalid('a configuration needs at least one voter');
  if (voters.length !== target.voters.length || learners.length !== target.learners.length) {
    return invalid('a replica is listed twice');
  }
  const both = voters.find((id) => learners.includes(id));
  if (both !== undefined) return invalid(`replica ${both} cannot be voter and learner`);

  const sameVoters = sameIds(voters, current.voters);
  if (sameVoters && sameIds(learners, current.learners)) return invalid('nothing would change');
  return {
    kind: 'planned',
    configuration: { voters, outgoing: sameVoters ? [] : current.voters, learners },
  };
}

/** The configuration after the joint phase: only the incoming voters remain. */
export function leaveJoint(joint: Configuration): Configuration {
  return { voters: joint.voters, outgoing: [], learners: joint.learners };
}

export function sameConfiguration(a: Configuration, b: Configuration): boolean {
  return sameIds(a.voters, b.voters) && sameIds(a.outgoing, b.outgoing) && sameIds(a.learners, b.learners);
}

function invalid(reason: string): Plan {
  return { kind: 'invalid', reason };
}

function sorted(ids: readonly ReplicaId[]): readonly ReplicaId[] {
  return [...new Set(ids)].toSorted((a, b) => a - b);
}

export function sameIds(a: readonly ReplicaId[], b: readonly ReplicaId[]): boolean {
  return a.length === b.length && a.every((id, i) => id === b[i]);
}
