/**
 * The fence is a small record, in a file outside LevelDB, of the latest write to a Raft database. A database that has
 * lost its newest writes still looks consistent; only the comparison with the fence shows the loss. The fence is
 * written after its batch is durable, so the database may be ahead of its fence but never behind. Pure.
 *
 * The file has two slots, each in a page of its own. A slot is overwritten only when the other slot is synced, so a
 * torn write leaves one good slot. The fence with slot number n is at offset 4096 * (n % 2) and holds:
 *
 *   n, replica id, write sequence, term, vote, last entry id, number of saves of the peers' disk positions
 */
import {
  type EntryId,
  type HardState,
  type ReplicaId,
  toReplicaId,
  toTerm,
  ZERO_ENTRY,
} from '../core/types.ts';
import { DecodeError } from './bytes.ts';
import { decodeEntryId, decodeReplicaId, encodeEntryId } from './entry-codec.ts';
import { decodeRecord, encodeRecord, type StateRecord, UnknownFormatError } from './records.ts';

/** The durable state of a database after a write. */
export interface DurableState extends Pick<HardState, 'term' | 'vote'> {
  readonly writeSequence: number;
  readonly last: EntryId;
}

export interface Fence extends DurableState {
  readonly replica: ReplicaId;
  /** How often the peers' disk positions have been saved in the database. */
  readonly seenSequence: number;
}

/** The size of a slot: one page. A torn write damages one page and not its neighbour. */
const SLOT_BYTES = 4_096;
export const FENCE_BYTES: number = 2 * SLOT_BYTES;

/**
 * A fence with its slot number. The number grows with each write, so it tells which slot is newer; whether it is even
 * or odd gives the place in the file.
 */
export interface FenceSlot {
  readonly number: number;
  readonly fence: Fence;
}

export function slotOffset(number: number): number {
  return (number % 2) * SLOT_BYTES;
}

export function encodeSlot({ number, fence }: FenceSlot): Buffer {
  return encodeRecord((to) => {
    to.u64(number);
    to.u64(fence.replica);
    to.u64(fence.writeSequence);
    to.u64(fence.term);
    to.u64(fence.vote ?? 0);
    encodeEntryId(to, fence.last);
    to.u64(fence.seenSequence);
  });
}

const ENCODED_BYTES = 69;

/**
 * The slot number for the next write. Moves to the other slot of the file only if the newest slot is synced, and
 * otherwise overwrites the newest slot, so that a power cut cannot damage both.
 */
export function nextSlot(newest: number, isSynced: boolean): number {
  return newest + (isSynced ? 1 : 2);
}

/** Returns the newer of the two slots. Throws DecodeError if neither is readable. */
export function decodeFence(file: Uint8Array): FenceSlot {
  let newest: FenceSlot | null = null;
  for (const parity of [0, 1]) {
    const slot = decodeSlot(file, parity);
    if (slot !== null && (newest === null || slot.number > newest.number)) newest = slot;
  }
  if (newest === null) throw new DecodeError('neither slot of its fence file is readable');
  return newest;
}

/** Decodes one slot. Returns null for a slot that was never written or is torn. */
function decodeSlot(file: Uint8Array, parity: number): FenceSlot | null {
  const start = slotOffset(parity);
  try {
    return decodeRecord(file.subarray(start, start + ENCODED_BYTES), (from) => {
      const number = from.u64();
      if (number % 2 !== parity) throw new DecodeError('a slot is in the wrong place');
      const replica = decodeReplicaId(from);
      const writeSequence = from.u64();
      const term = toTerm(from.u64());
      const vote = from.u64();
      const last = decodeEntryId(from);
      const fence = { replica, writeSequence, term, vote: vote === 0 ? null : toReplicaId(vote), last };
      return { number, fence: { ...fence, seenSequence: from.u64() } };
    });
  } catch (error) {
    if (error instanceof UnknownFormatError || !(error instanceof DecodeError)) throw error;
    return null;
  }
}

/** The fence of a database without any write. */
export function emptyFence(replica: ReplicaId): Fence {
  const { term } = ZERO_ENTRY;
  return { replica, writeSequence: 0, term, vote: null, last: ZERO_ENTRY, seenSequence: 0 };
}

export function durableStateOf({ hardState, writeSequence, last }: StateRecord): DurableState {
  const { term, vote } = hardState;
  return { writeSequence, term, vote, last: { term: last.term, index: last.index } };
}

/** Throws DecodeError unless the database is the one that the fence describes, or has continued from there. */
export function verifyFence(
  fence: Fence,
  replica: ReplicaId,
  state: StateRecord,
  seenSequence: number,
): void {
  if (fence.replica !== replica) throw new DecodeError(`its fence file belongs to replica ${fence.replica}`);
  const { writeSequence, hardState, last } = state;
  if (writeSequence < fence.writeSequence) {
    throw new DecodeError(
      `it ends at write ${writeSequence} but its fence file records write ` +
        `${fence.writeSequence}: newer writes were lost, or it is an older copy`,
    );
  }
  const sameTerm = hardState.term === fence.term;
  const follows =
    hardState.term >= fence.term && (!sameTerm || fence.vote === null || hardState.vote === fence.vote);
  const same =
    sameTerm &&
    hardState.vote === fence.vote &&
    last.index === fence.last.index &&
    last.term === fence.last.term;
  if (!follows || (writeSequence === fence.writeSequence && !same)) {
    throw new DecodeError(`it differs from its fence file at write ${fence.writeSequence}`);
  }
  if (seenSequence < fence.seenSequence)
    throw new DecodeError("the newest record of its peers' positions is missing");
}
