/** What follows from the connections between hosts: who may vote, and how many voters may fail. Pure. */
import type { ReplicaId } from '../../../raft/index.ts';

/** One host's attempt to open a connection to another. */
export interface Attempt {
  readonly from: ReplicaId;
  readonly to: ReplicaId;
  readonly succeeded: boolean;
}

/** For each host that accepts no connections, the hosts that have failed to connect to it. */
export type Blocked = ReadonlyMap<ReplicaId, readonly ReplicaId[]>;

/** The `probers` that have failed to connect to `target`. */
export function failedProbers(
  attempts: readonly Attempt[],
  probers: readonly ReplicaId[],
  target: ReplicaId,
): readonly ReplicaId[] {
  return attempts
    .filter(({ from, to, succeeded }) => to === target && !succeeded && probers.includes(from))
    .map(({ from }) => from);
}

/**
 * The candidates to exclude from a promotion: those that some voter cannot connect to. If the voters reach all
 * candidates, but the candidates cannot all reach each other, only one is excluded, because the rest may be able to
 * reach its replacement.
 */
export function blockedCandidates(
  attempts: readonly Attempt[],
  voters: readonly ReplicaId[],
  candidates: readonly ReplicaId[],
): Blocked {
  const blockedFrom = (probers: readonly ReplicaId[]) =>
    candidates
      .map((candidate) => [candidate, failedProbers(attempts, probers, candidate)] as const)
      .filter(([, failed]) => failed.length > 0);
  const byVoters = blockedFrom(voters);
  return new Map(byVoters.length > 0 ? byVoters : blockedFrom(candidates).slice(-1));
}

/** The hosts to which every attempt has failed. A single success shows that the fault is not that host's alone. */
export function acceptingNobody(attempts: readonly Attempt[]): Blocked {
  const probers = attempts.map(({ from }) => from);
  const reached = new Set(attempts.filter(({ succeeded }) => succeeded).map(({ to }) => to));
  const others = attempts.map(({ to }) => to).filter((to) => !reached.has(to));
  return new Map(others.map((to) => [to, failedProbers(attempts, probers, to)]));
}

/** The voters that each voter says it has a session with. Voters that could not be asked have no entry. */
export type SessionReports = ReadonlyMap<ReplicaId, readonly ReplicaId[]>;

/** True if one of the two reports a session with the other, and neither contradicts that. */
function areConnected(reports: SessionReports, a: ReplicaId, b: ReplicaId): boolean {
  const claims = [reports.get(a)?.includes(b), reports.get(b)?.includes(a)];
  return claims.includes(true) && !claims.includes(false);
}

/**
 * How many more voters may fail, whichever they are, so that a majority remains in which all are connected to each
 * other. One voter that is connected to a majority is not enough: it cannot win an election if its log is behind.
 */
export function failureTolerance(voters: readonly ReplicaId[], reports: SessionReports): number {
  const majority = Math.floor(voters.length / 2) + 1;
  const quorums = subsets(voters, majority).filter((group) =>
    subsets(group, 2).every(([a, b]) => a !== undefined && b !== undefined && areConnected(reports, a, b)),
  );
  const survives = (failures: number): boolean =>
    subsets(voters, failures).every((failed) =>
      quorums.some((quorum) => !quorum.some((voter) => failed.includes(voter))),
    );
  let tolerated = 0;
  while (tolerated < voters.length && survives(tolerated + 1)) tolerated++;
  return tolerated;
}

/** The pairs of voters that are both running, and have no session with each other. */
export function disconnectedPairs(
  voters: readonly ReplicaId[],
  reports: SessionReports,
): readonly (readonly ReplicaId[])[] {
  const running = voters.filter((a) => voters.some((b) => a !== b && areConnected(reports, a, b)));
  return subsets(running, 2).filter(
    ([a, b]) =>
      a !== undefined &&
      b !== undefined &&
      (reports.has(a) || reports.has(b)) &&
      !areConnected(reports, a, b),
  );
}

/** All subsets of this size. With at most seven voters, there are at most 35. */
function subsets<T>(items: readonly T[], size: number): readonly (readonly T[])[] {
  if (size === 0) return [[]];
  return items.flatMap((item, at) => subsets(items.slice(at + 1), size - 1).map((rest) => [item, ...rest]));
}
