/**
 * What the last `spread` of a Compose project has decided on this host. It is kept outside the project, so that no copy of
 * the project's directory replaces it, and outside the data directory, which the project's user cannot enter.
 */
import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { readFileBounded } from '../../lib/files/atomic-file.ts';
import {
  array,
  boolean,
  number,
  openObject,
  optional,
  type Parsed,
  parseJsonBytes,
  string,
} from '../../lib/text/strict-json.ts';
import { usesSnap } from '../../runtime/startup/snap.ts';

export const PLACEMENTS_FOLDER = 'tsflannel-spread';
export const RECORD_FILE = 'placement.json';
export const RECORD_BYTES_MAX: number = 4 << 20;

const recordedService = openObject({
  key: string,
  hosts: array(string),
  /** Where the service writes data: names of volumes, absolute paths, and `anonymous:TARGET`. */
  data: array(string),
  /** Its published ports; left out if there is no record of them. */
  ports: optional(array(string)),
  /** Set if the service is no longer in the Compose file. */
  hasLeft: optional(boolean),
});

const placementRecord = openObject({
  /** This host's name when the record was written. */
  host: string,
  /** All hosts of the command line. */
  hosts: array(string),
  /**
   * The hosts that an earlier `spread` command named and this one does not. They cannot run this command, so their own
   * records stay unchanged.
   */
  droppedHosts: array(string),
  writtenAtMs: number,
  /** The real paths of the user's Compose files. */
  files: array(string),
  services: array(recordedService),
  /** The volumes and paths that had data on this host while their services were placed elsewhere. */
  copies: array(openObject({ source: string, identity: string })),
  /** The volumes and paths that a service has used on this host before it moved away. */
  leftBehind: optional(array(string)),
  /** The mounted paths whose content has shown that they are configuration. */
  configuration: array(string),
  /** The services of other hosts whose image was seen to declare a volume for data. */
  remoteImageData: optional(array(string)),
  /** Set if the project had no `.env` before it was spread. */
  createdEnvFile: optional(boolean),
});

export type RecordedService = Parsed<typeof recordedService>;
export type PlacementRecord = Parsed<typeof placementRecord>;

/**
 * The directory that has a subdirectory for each project. It differs for Docker's snap, whose Compose cannot
 * see the host's /var/lib.
 */
export function placementsDirectory(root = '/'): string {
  return join(root, usesSnap(root) ? 'var/snap/docker/common' : 'var/lib', PLACEMENTS_FOLDER);
}

/**
 * Reads a project's record; null if the project was never spread. Throws DecodeError, and errors of the file
 * system.
 */
export async function readRecord(directory: string): Promise<PlacementRecord | null> {
  const bytes = await readFileBounded(join(directory, RECORD_FILE), RECORD_BYTES_MAX);
  return bytes === undefined ? null : placementRecord(parseJsonBytes(bytes, RECORD_BYTES_MAX));
}

/**
 * The records of all projects, by project name. Leaves out an unreadable record, which the next `spread`
 * reports.
 */
export async function readRecords(root: string): Promise<ReadonlyMap<string, PlacementRecord>> {
  const directory = placementsDirectory(root);
  const records = new Map<string, PlacementRecord>();
  for (const project of await readdir(directory).catch(() => [])) {
    const record = await readRecord(join(directory, project)).catch(() => null);
    if (record !== null) records.set(project, record);
  }
  return records;
}

export function isPlacedHere({ host }: PlacementRecord, { hosts }: RecordedService): boolean {
  return hosts.includes(host);
}

/**
 * The name under which an anonymous volume is recorded: its place in the container, because it has another
 * name on each host.
 */
export function anonymousSource(target: string): string {
  return `anonymous:${target}`;
}

export function isAnonymousSource(source: string): boolean {
  return source.startsWith(anonymousSource(''));
}
