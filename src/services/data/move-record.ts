/**
 * The record of a move that has begun on this host and has not finished. It lies beside the project's placement, and is
 * written before each step that a second attempt must know of.
 */
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { EXIT, messageOf, TsflannelError } from '../../lib/errors.ts';
import { finalName, readFileBounded, writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { entriesOf } from '../../lib/files/directory.ts';
import {
  array,
  boolean,
  nullable,
  number,
  oneOf,
  openObject,
  optional,
  type Parsed,
  parseJsonBytes,
  string,
} from '../../lib/text/strict-json.ts';
import { RECORD_BYTES_MAX } from './placement-record.ts';

const MOVE_FILE = 'move.json';

const oldContainer = openObject({
  service: string,
  id: string,
  name: string,
  /** Docker's `StartedAt`. If it changes, the copy is outdated. */
  startedAt: string,
  /** Whether a failed move has to start it again. */
  wasRunning: boolean,
});

/** One volume or directory that moves. */
const part = openObject({
  kind: oneOf('volume', 'anonymous', 'directory'),
  /** A service that mounts it, and the path in that service's container. */
  service: string,
  target: string,
  /** The volume's name or the path on the old host. */
  origin: string,
  /** The volume's name or the real path on this host, or `anonymous:TARGET`. */
  destination: string,
  /** The mount sources by which the project's services refer to the destination. A source may be a symlink to it. */
  sources: array(string),
  /** The volume or directory that takes the copy until it is complete. */
  staging: string,
  /** The volume or directory in which the destination's previous data, if any, is kept. */
  keptAs: string,
  /** Set if an earlier attempt has put its copy into the destination. */
  wasFilled: optional(boolean),
  /** The space that the data takes; null until it is measured. */
  bytes: nullable(number),
  /**
   * The complete copy: its top directory's inode and mtime, and the paths where that directory may be after a
   * rename. `original` is the fingerprint of the data that was copied, which 1.3.0 did not record.
   */
  copy: optional(openObject({ identity: string, paths: array(string), original: optional(string) })),
});

const pendingMove = openObject({
  /**
   * - `copying`: the old containers may be stopped, and the copy may be partial.
   * - `copied`: the copy is complete and on disk. The old containers may be removed, and parts may be in place.
   * - `installed`: all data is in place. The placement may be missing, or the services have not been seen to work.
   */
  phase: oneOf('copying', 'copied', 'installed'),
  /** Set if the move has failed and left the services as they were. The record then only keeps the copy for a repeat. */
  isCancelled: optional(boolean),
  /** The old host's name in the cluster. */
  host: string,
  /** The id of the old host's Docker, which identifies that host once the containers are gone. */
  engine: string,
  /** When the old containers had stopped, in seconds by the old host's clock. Until they stop, the start of the attempt. */
  begunAt: number,
  /** The command that completes the move. */
  command: string,
  containers: array(oldContainer),
  parts: array(part),
});

export type OldContainer = Parsed<typeof oldContainer>;
export type Part = Parsed<typeof part>;
export type PendingMove = Parsed<typeof pendingMove>;

/** Reads a project's pending move; null if there is none. `placements` is the host's directory of placements. */
export async function readPendingMove(placements: string, project: string): Promise<PendingMove | null> {
  const path = join(placements, project, MOVE_FILE);
  try {
    const bytes = await readFileBounded(path, RECORD_BYTES_MAX);
    return bytes === undefined ? null : pendingMove(parseJsonBytes(bytes, RECORD_BYTES_MAX));
  } catch (error) {
    throw TsflannelError.of(
      'unusable-file',
      EXIT.failed,
      `Cannot read ${path}, the record of an unfinished move: ${messageOf(error)}.`,
      'Find out which host has the current data before you remove the file; see docs/guides/moving.md.',
    );
  }
}

/** Replaces the record durably. Null removes it, with the temporary files that a power cut has left of it. */
export async function writePendingMove(
  placements: string,
  project: string,
  move: PendingMove | null,
): Promise<void> {
  const directory = join(placements, project);
  if (move !== null) {
    const text = `${JSON.stringify(move, null, 2)}\n`;
    return await writeFileAtomic(join(directory, MOVE_FILE), text, { mode: 0o600, parentMode: 0o755 });
  }
  for (const name of await entriesOf(directory))
    if (finalName(name) === MOVE_FILE) await rm(join(directory, name), { force: true });
}
