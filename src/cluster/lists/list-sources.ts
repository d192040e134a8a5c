/** Decides from which agents this one fetches lists. Reads no clock, and does no I/O. */

import type { Configuration, ReplicaId } from '../../../raft/index.ts';
import { isLarge } from '../../../raft/index.ts';
import type { Replica } from '../replica/replica.ts';

/** Up to this many learners connect to each other when no voter passes their lists on. */
export const DIRECT_LEARNERS_MAX = 64;
/** How long the voters get to offer a list before its owner is dialled. */
const RELAY_MS = 500;

type PollingReplica = Pick<Replica, 'id' | 'raft' | 'hears'>;

/** In a large cluster, the learners spread over the voters while the log stands in for one that fails. */
export function peersToPoll(
  replica: PollingReplica,
  connected: ReadonlySet<ReplicaId>,
  isPolled: (peer: ReplicaId) => boolean,
): ReadonlySet<ReplicaId> {
  const { configuration, leader } = replica.raft;
  const { voters } = configuration;
  if (voters.includes(replica.id) || !isLarge(configuration) || leader === null) return connected;
  // A voter that cannot write does not know the hosts that have joined since.
  const writing = voters.filter((voter) => connected.has(voter) && replica.hears(voter));
  // Another voter would send all lists again, so a learner moves to its share only once all voters are back.
  const polled = writing.filter(isPolled);
  const candidates = polled.length > 0 && writing.length < voters.length ? polled : writing;
  const chosen = candidates[replica.id % candidates.length];
  return new Set([...connected].filter((peer) => peer === chosen || !voters.includes(peer)));
}

/**
 * How many voters must pass on the lists of two hosts, so that both rely on a common one. Two others may have lost each
 * other without noticing. In a large cluster a learner polls only one.
 */
export function relaysNeeded(configuration: Configuration, a: ReplicaId, b: ReplicaId): number {
  if (isLarge(configuration)) return 1;
  const others = configuration.voters.filter((voter) => voter !== a && voter !== b);
  return Math.floor(others.length / 2) + 1;
}

/** Chooses the learners with which a learner keeps a session, because too few voters pass their lists on. */
export class DirectSources {
  #dialAtMs: ReadonlyMap<ReplicaId, number> = new Map();

  /** When the result of `update` changes by itself; infinite if it does not. */
  nextChangeMs(nowMs: number): number {
    return Math.min(...[...this.#dialAtMs.values()].filter((atMs) => atMs > nowMs));
  }

  update(
    replica: Pick<Replica, 'id' | 'raft' | 'sessions'>,
    connected: ReadonlySet<ReplicaId>,
    sourcesOf: (learner: ReplicaId) => readonly ReplicaId[],
    nowMs: number,
  ): readonly ReplicaId[] {
    const { id, raft } = replica;
    const { voters, learners } = raft.configuration;
    const takesPart = learners.length <= DIRECT_LEARNERS_MAX && learners.includes(id);
    const others = takesPart ? learners.filter((learner) => learner !== id) : [];
    const isCutOff = raft.leader === null || !voters.some((voter) => connected.has(voter));
    const dialAtMs = new Map<ReplicaId, number>();
    const kept: ReplicaId[] = [];
    for (const learner of others) {
      const sources = sourcesOf(learner);
      const relays = sources.filter((source) => source !== learner);
      const isMissing = relays.length < relaysNeeded(raft.configuration, id, learner);
      // A host whose list no voter has is off, which should cost the others nothing, or dials by itself.
      const mayRun = isCutOff || relays.length > 0;
      if (isMissing && mayRun) dialAtMs.set(learner, this.#dialAtMs.get(learner) ?? nowMs + RELAY_MS);
      const isDue = (dialAtMs.get(learner) ?? Number.POSITIVE_INFINITY) <= nowMs;
      const isInUse = isMissing && sources.includes(learner);
      // The host that has opened a session ends it, because the other cannot tell whether it is still needed.
      const staysOpen = connected.has(learner) && (isInUse || !replica.sessions.hasDialled(learner));
      if (isDue || staysOpen) kept.push(learner);
    }
    this.#dialAtMs = dialAtMs;
    return kept;
  }
}
