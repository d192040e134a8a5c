/**
 * Reads this host's CNI configurations, and the addresses that `host-local` has given to pods. Unreadable files are no error.
 * The calls are synchronous, so that a report can read the few files itself, and a host without pods needs no polling.
 */
import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs';
import { basename, join } from 'node:path';
import { type Cidr, cidrContains } from '../../lib/net/cidr.ts';
import { parseIp } from '../../lib/net/ip.ts';
import { DecodeError, parseJsonBytes } from '../../lib/text/strict-json.ts';
import { NETWORK_NAME } from '../names.ts';
import { CNI_BYTES_MAX, CNI_DIRECTORY, CNI_FILE, type ParsedCniConfig, parseCniConfig } from './config.ts';

export const NOMAD_DIRECTORY = '/opt/cni/config';
const K3S_DIRECTORY = '/var/lib/rancher/k3s/agent/etc/cni/net.d';
export const USUAL_DIRECTORIES: readonly string[] = [CNI_DIRECTORY, K3S_DIRECTORY, NOMAD_DIRECTORY];
export const ADDRESS_STORE = '/var/lib/cni/networks';
const CONFIG_NAME = /\.(conf|conflist|json)$/;
const NETWORKS_MAX = 64;
const NAMES_MAX = 65_536;

export interface CniFile extends ParsedCniConfig {
  readonly path: string;
  /** Why the file is no configuration, as a clause for users. */
  readonly fault?: string;
}

/** The configurations of a folder, in the order in which runtimes try them. */
export function readCniFolder(root: string, directory: string): readonly CniFile[] {
  return namesIn(join(root, directory))
    .filter((name) => CONFIG_NAME.test(name))
    .slice(0, NETWORKS_MAX)
    .map((name) => readCniFile(root, join(directory, name)));
}

/** The configurations in the default folders of all runtimes. */
export function readUsualCniFolders(root: string): readonly CniFile[] {
  return USUAL_DIRECTORIES.flatMap((folder) => readCniFolder(root, folder));
}

export function readCniFile(root: string, path: string): CniFile {
  const bytes = readCniBytes(join(root, path));
  const unknown = { path, type: 'unknown', network: null };
  if (bytes === null) return { ...unknown, fault: `not a readable file of at most ${CNI_BYTES_MAX} bytes` };
  try {
    return { path, ...parseCniConfig(parseJsonBytes(bytes, CNI_BYTES_MAX)) };
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    return { ...unknown, fault: error.message };
  }
}

/** The content of a configuration file; null if it is missing, too long, or not a regular file. */
export function readCniBytes(path: string): Buffer | null {
  return unlessUnreadable(() => {
    const found = statSync(path);
    return found.isFile() && found.size <= CNI_BYTES_MAX ? readFileSync(path) : null;
  });
}

/** Whether a configuration comes from `docker-opts --format cni`, printed or applied. */
export function isOwnCniFile({ path, type, network }: CniFile): boolean {
  return type !== 'flannel' && (basename(path) === CNI_FILE || network?.name === NETWORK_NAME);
}

/** The names of the networks that have given out addresses of these subnets, ordered by the number of addresses. */
export function readNamesInUse(root: string, subnets: readonly Cidr[]): readonly string[] {
  const store = join(root, ADDRESS_STORE);
  const countAddresses = (name: string): number =>
    namesIn(join(store, name))
      .flatMap((file) => parseIp(file) ?? [])
      .filter((ip) => subnets.some((subnet) => cidrContains(subnet, ip))).length;
  return namesIn(store)
    .slice(0, NETWORKS_MAX)
    .map((name) => ({ name, count: countAddresses(name) }))
    .filter(({ count }) => count > 0)
    .sort((a, b) => b.count - a.count)
    .map(({ name }) => name);
}

function namesIn(directory: string): readonly string[] {
  // Most hosts lack these folders, and an exception for each would be a tenth of the cost of `status`.
  if (!existsSync(directory)) return [];
  return (unlessUnreadable(() => readdirSync(directory)) ?? []).sort().slice(0, NAMES_MAX);
}

function unlessUnreadable<T>(read: () => T): T | null {
  try {
    return read();
  } catch (error) {
    if (error instanceof Error && 'syscall' in error) return null;
    throw error;
  }
}
