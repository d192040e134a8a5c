/**
 * Why a replica takes no part in Raft although its agent runs, and the text by which it tells its peers.
 * Pure.
 */

export type Halt =
  /** A write has failed. `reason` completes a sentence, as in "the disk is full". */
  | { readonly kind: 'disk'; readonly reason: string }
  /** A write hangs. The replica continues if the write completes. */
  | { readonly kind: 'stalled' }
  /** The leader has contradicted an entry that this replica has committed. */
  | { readonly kind: 'diverged' };

/**
 * The texts that tell peers why a replica is halted. They are part of the protocol and must not be reworded: a peer of
 * any version reads any other text as a disk failure, and would advise repairing a healthy disk.
 */
const TEXTS = {
  stalled: 'writes to the disk hang',
  diverged: "the cluster state differs from the leader's",
} as const;

export function haltText(halt: Halt): string {
  return halt.kind === 'disk' ? halt.reason : TEXTS[halt.kind];
}

/**
 * Parses the text by which a replica says why it is halted. Returns null for undefined, which stands for a
 * replica that runs.
 */
export function parseHalt(text: string | undefined): Halt | null {
  if (text === undefined) return null;
  if (text === TEXTS.stalled) return { kind: 'stalled' };
  if (text === TEXTS.diverged) return { kind: 'diverged' };
  return { kind: 'disk', reason: text };
}
