/**
 * Initial states of a replica. The first replica of a cluster starts with one log entry that makes it the
 * only voter. Every other replica starts empty, never campaigns, and takes everything from the leader.
 */
import { type Entry, type HardState, type ReplicaId, type Snapshot, toLogIndex, toTerm } from './types.ts';

/** The hard state, snapshot and entries that a new storage is created with. */
export interface InitialState {
  readonly hardState: HardState;
  readonly snapshot: Snapshot | null;
  /** The log entries, without gaps, starting at most one index after the snapshot. */
  readonly entries: readonly Entry[];
}

/** The initial state of the first replica. It must be on disk before the replica starts. */
export function bootstrapState(id: ReplicaId): InitialState {
  const term = toTerm(1);
  const index = toLogIndex(1);
  const configuration = { voters: [id], outgoing: [], learners: [] };
  return {
    // The only voter has this entry, so it is committed.
    hardState: { term, vote: null, commit: index },
    snapshot: null,
    entries: [{ kind: 'configuration', term, index, configuration }],
  };
}

/** The initial state of a replica that joins an existing cluster. */
export const EMPTY_STATE: InitialState = {
  hardState: { term: toTerm(0), vote: null, commit: toLogIndex(0) },
  snapshot: null,
  entries: [],
};
