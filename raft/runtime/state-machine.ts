/**
 * The interface of the application's state machine. All methods are synchronous and deterministic: the same commands
 * must give the same state, the same results and the same snapshot bytes on every replica.
 */
import type { CommandEntry } from '../core/types.ts';

export interface StateMachine<Result> {
  /**
   * Applies a command. Called once for each committed command, in log order. The payload is a Buffer on every replica,
   * and a copy that the state machine may keep. Return refusals as results: a thrown error stops the replica permanently.
   */
  apply(entry: CommandEntry): Result;
  /**
   * Returns the serialised state in pieces. One piece is taken per turn of the event loop, so that messages are handled
   * in between. By default no command is applied meanwhile, so the pieces may be made from the live state.
   */
  snapshot(): Iterable<Uint8Array>;
  /**
   * Set this to true if the pieces show the state at the time of the call to `snapshot`, whatever is applied later, for
   * example because the state is never changed in place. Then commands do not wait for a snapshot.
   */
  readonly hasStableSnapshots?: boolean;
  /** Replaces the whole state by `data`, a copy in a Buffer. Throws if `data` was not written by `snapshot`. */
  restore(data: Uint8Array): void;
}

/**
 * Passes a command to a state machine. The payload is copied because a Buffer's `slice` is a view: a state machine that
 * writes to a slice would otherwise change the log that is sent to other replicas.
 */
export function applyCommand<Result>(machine: StateMachine<Result>, entry: CommandEntry): Result {
  return machine.apply({ ...entry, payload: Buffer.from(entry.payload) });
}

/** Passes the data of a snapshot to a state machine, as a copy for the reason given at `applyCommand`. */
export function restoreSnapshot(machine: StateMachine<unknown>, data: Uint8Array): void {
  machine.restore(Buffer.from(data));
}
