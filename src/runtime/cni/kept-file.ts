/**
 * The "kept file": the CNI configuration that the agent maintains. It is a regular file, which other installers may
 * read and edit. Its key `tsflannel` (the mark) tells it from a copy that the user has saved from `docker-opts`.
 */
import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { parseJsonBytes, unlessMalformed } from '../../lib/text/strict-json.ts';
import { isFormerLink, removeFormerTarget } from '../../migrate/cni-link.ts';
import {
  CNI_BYTES_MAX,
  type CniLease,
  type CniMark,
  type CniNetwork,
  cniConfig,
  READY_FILE,
  subnetsOfCni,
} from './config.ts';
import { type CniFile, readCniBytes, readCniFile } from './host-files.ts';

export interface CniSettings {
  readonly path: string;
  /** Identifies the agent that keeps the file. */
  readonly runDir: string;
  /** The network to configure. If left out, the folder's existing network for this host's subnet is reused. */
  readonly network?: CniNetwork;
  /** flannel's configuration, whose options, plugins and lower MTU the file follows. */
  readonly replaced?: CniFile;
  /** The name of the network if there is no existing one to reuse. */
  readonly defaultName?: string;
  /** True if pods' packets to addresses outside the cluster are not masqueraded. */
  readonly isRouted?: boolean;
}

const NO_LEASE: CniLease = { subnets: [], mtu: 0, ipMasq: false };

/**
 * Writes the agent's CNI configuration, and resolves with false if the file was up to date. Differences in formatting
 * are ignored, or the agent and another installer would keep rewriting each other's file.
 */
export async function writeKeptFile(
  root: string,
  settings: CniSettings,
  lease: CniLease,
  network: CniNetwork,
): Promise<boolean> {
  const path = join(root, settings.path);
  const wanted = { ...cniConfig(lease, network), tsflannel: markOf(settings) };
  const bytes = readCniBytes(path);
  const found = bytes && unlessMalformed(() => parseJsonBytes(bytes, CNI_BYTES_MAX));
  if (isDeepStrictEqual(found, wanted) && !(await isFormerLink(root, settings))) return false;
  await writeFileAtomic(path, `${JSON.stringify(wanted, null, 2)}\n`, { mode: 0o644, parentMode: 0o755 });
  await removeFormerTarget(root, settings);
  return true;
}

/** Creates the readiness file, an empty file that the next boot removes, and resolves with its path. */
export async function markNetworkReady(root: string, settings: CniSettings): Promise<string> {
  const path = readyFile(root, settings);
  if (!existsSync(path)) await writeFileAtomic(path, '', { mode: 0o644, parentMode: 0o755 });
  return path;
}

/** Whether the agent has written the file, and pods can start from it. */
export function isKeptFileInPlace(root: string, { path, runDir }: CniSettings): boolean {
  const { mark, network } = readCniFile(root, path);
  return mark?.runDir === runDir && network !== null && subnetsOfCni(network).length > 0;
}

/** Whether the file is the agent's, even if `withdrawKeptFile` has taken its subnets out. */
export async function hasKeptFile(root: string, settings: CniSettings): Promise<boolean> {
  return (
    readCniFile(root, settings.path).mark?.runDir === settings.runDir || (await isFormerLink(root, settings))
  );
}

/** Takes the subnets out of the file, so that no pod starts. The file stays, or the runtime would use another configuration. */
export async function withdrawKeptFile(root: string, settings: CniSettings): Promise<void> {
  if (!(await hasKeptFile(root, settings))) return;
  await rm(readyFile(root, settings), { force: true });
  const network = readCniFile(root, settings.path).network ?? settings.network;
  // No network is known if the file is a dangling link of version 0.7.0. No pod starts from that, so it can stay.
  if (network !== undefined) await writeKeptFile(root, settings, NO_LEASE, network);
}

/**
 * Removes the agent's CNI configuration, and resolves with its path if it did. Leaves a file that somebody has put in
 * its place.
 */
export async function removeKeptFile(root: string, settings: CniSettings): Promise<readonly string[]> {
  if (!(await hasKeptFile(root, settings))) return [];
  await rm(join(root, settings.path));
  await removeFormerTarget(root, settings);
  return [settings.path];
}

function markOf({ runDir, replaced }: CniSettings): CniMark {
  const inherited = replaced?.network?.chained.map(({ type }) => type);
  return { runDir, ...(inherited && { inherited }) };
}

function readyFile(root: string, { runDir }: CniSettings): string {
  return join(root, runDir, READY_FILE);
}
