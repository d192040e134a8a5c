/**
 * Disaster recovery after a quorum was lost permanently: examines the storage of one survivor and makes the initial state
 * of a new cluster from it. Works offline, while no replica uses the storage, and writes nothing itself. The caller
 * must make sure that the old replicas cannot reach the new cluster, or two clusters would act under one name.
 *
 *   const survivor = surveySurvivor(await storage.load(), { discardUncommitted: false });
 *   replay(survivor, machine);
 *   await LevelStorage.create(directory, identity, oneVoterState(survivor.kept, survivor.term, id, data));
 */

import type { InitialState } from '../core/bootstrap.ts';
import { RaftLog } from '../core/log.ts';
import {
  assert,
  type Configuration,
  type Entry,
  type EntryId,
  type LogIndex,
  type ReplicaId,
  type Snapshot,
  type Term,
  toLogIndex,
  toTerm,
} from '../core/types.ts';
import { RECOVERED_TERM_MAX } from '../limits.ts';
import { sha256 } from './snapshotter.ts';
import { applyCommand, restoreSnapshot, type StateMachine } from './state-machine.ts';

export interface SurveyOptions {
  /**
   * Drop the entries that are not known to be committed. Default: keep them, because the lost replicas may have
   * acknowledged them to clients.
   */
  readonly discardUncommitted: boolean;
}

/**
 * The log and state of one surviving replica. Of several survivors, the one with the highest `last` (by term, then by
 * index) has lost the least.
 */
export interface Survivor {
  /** The highest term that this replica has seen. */
  readonly term: Term;
  /** The last entry of the survivor's log. */
  readonly last: EntryId;
  /** The commit index that the survivor knows. The lost replicas may have known a higher one. */
  readonly commit: LogIndex;
  /** The last entry that is kept. The log of the new cluster begins after it. */
  readonly kept: EntryId;
  /** The number of kept entries that are not known to be committed. */
  readonly keptUncommitted: number;
  readonly dropped: number;
  /** The configuration in force at `kept`, which names the members of the old cluster. */
  readonly configuration: Configuration;
  readonly snapshot: Snapshot | null;
  /** The entries after the snapshot, up to `kept`. */
  readonly entries: readonly Entry[];
}

/**
 * Works out which of a survivor's entries are kept. `recovered` must have been verified by the storage's `load`. Pure.
 */
export function surveySurvivor(recovered: InitialState, { discardUncommitted }: SurveyOptions): Survivor {
  const { hardState, snapshot } = recovered;
  const { last } = new RaftLog(snapshot, recovered.entries);
  const end = discardUncommitted ? hardState.commit : last.index;
  const entries = recovered.entries.filter((entry) => entry.index <= end);
  const log = new RaftLog(snapshot, entries);
  return {
    term: hardState.term,
    last,
    commit: hardState.commit,
    kept: log.last,
    keptUncommitted: end - hardState.commit,
    dropped: last.index - end,
    configuration: log.configuration,
    snapshot,
    entries: entries.filter((entry) => entry.index > log.snapshotLast.index),
  };
}

/**
 * Rebuilds the survivor's state, up to entry `survivor.kept`, in an empty state machine. Passes on the machine's
 * errors.
 */
export function replay<Result>({ snapshot, entries }: Survivor, machine: StateMachine<Result>): void {
  if (snapshot !== null) restoreSnapshot(machine, snapshot.data);
  for (const entry of entries) if (entry.kind === 'command') applyCommand(machine, entry);
}

/**
 * The initial state of a cluster whose only voter is `id`: a snapshot at `last` with the state `data`. `id` must never
 * have been used. `term` is the highest term that any survivor has seen; the new cluster starts in a later one. If a
 * fault has nearly used up the terms, the new cluster counts terms from the start again.
 */
export function oneVoterState(last: EntryId, term: Term, id: ReplicaId, data: Uint8Array): InitialState {
  assert(last.index > 0, 'cannot recover from an empty log');
  const highest = Math.max(term, last.term);
  if (highest > RECOVERED_TERM_MAX) return oneVoterState({ ...last, term: toTerm(1) }, toTerm(1), id, data);
  const configuration = { voters: [id], outgoing: [], learners: [] };
  return {
    hardState: {
      term: toTerm(highest + 1),
      vote: null,
      commit: toLogIndex(last.index),
    },
    snapshot: { meta: { last, configuration }, data, digest: sha256(data) },
    entries: [],
  };
}
