/**
 * setup.json: how `init` or `join` was called on this host. `--if-needed` compares a repeated command with it, printed
 * join commands take `--docker` from it, the firewall check takes `--peers` from it, and it tells whether clear text was
 * chosen. The agent does not depend on the file, and a host that an earlier release set up has none.
 */

import { join } from 'node:path';
import { StateFile } from '../lib/files/state-file.ts';
import type { Ip } from '../lib/net/ip.ts';
import {
  boolean,
  looseObject,
  nullable,
  oneOf,
  optional,
  type Parsed,
  string,
} from '../lib/text/strict-json.ts';
import { parseAddressList } from './user-input.ts';

export const SETUP_FILE = 'setup.json';
const FORMAT_VERSION = 1;

/**
 * The arguments of `init` or `join` that are not agent options. An argument that was not given is the empty
 * string.
 */
const setupRequest = looseObject({
  command: oneOf('init', 'join'),
  /** The digest of the CA that the token or the credentials pin. */
  caDigest: nullable(string),
  /** The SHA-256 of the network configuration, which may hold a secret. */
  network: string,
  /** The `TransportChoice` of `init`, which the digest does not show. Left out by 1.3.0 and earlier. */
  transport: optional(string),
  peers: string,
  role: string,
  subnet: string,
});
export type SetupRequest = Parsed<typeof setupRequest>;

const setupRecord = looseObject({
  formatVersion: oneOf(FORMAT_VERSION),
  clusterId: string,
  request: setupRequest,
  docker: boolean,
  /**
   * Set if `AllowUnencrypted` can only be the user's choice. 2.0.0 left it out, and its `init` set that key for a
   * `transport` of `backend` too.
   */
  isChoiceExplicit: optional(boolean),
});
export type SetupRecord = Parsed<typeof setupRecord>;

function setupFile(dataDir: string): StateFile<SetupRecord> {
  return new StateFile(join(dataDir, SETUP_FILE), {
    schema: setupRecord,
    bytesMax: 64 << 10,
    parentMode: 0o700,
  });
}

/** Reads setup.json; null if it is missing, unreadable or damaged. */
export async function readSetupRecord(dataDir: string): Promise<SetupRecord | null> {
  return await setupFile(dataDir)
    .read()
    .catch(() => null);
}

/** The addresses of `init --peers`; none if they are unknown. */
export async function readInitPeers(dataDir: string): Promise<readonly Ip[]> {
  const record = await readSetupRecord(dataDir);
  return parseAddressList(record?.request.peers ?? '')?.map(({ ip }) => ip) ?? [];
}

/**
 * Records a successful `init` or `join`. If the file already describes this cluster, only `docker` can
 * change, to true.
 */
export async function recordSetup(dataDir: string, setup: Omit<SetupRecord, 'formatVersion'>): Promise<void> {
  const before = await readSetupRecord(dataDir);
  const kept = before?.clusterId === setup.clusterId ? before : null;
  if (kept !== null && (kept.docker || !setup.docker)) return;
  await setupFile(dataDir).write(
    kept === null
      ? { formatVersion: FORMAT_VERSION, ...setup, isChoiceExplicit: true }
      : { ...kept, docker: true },
  );
}

/** Records that the user has confirmed `AllowUnencrypted`. Rejects with the system's error. */
export async function recordExplicitChoice(dataDir: string): Promise<void> {
  const record = await readSetupRecord(dataDir);
  if (record !== null) await setupFile(dataDir).write({ ...record, isChoiceExplicit: true });
}
