/** Reads the files in which administrators save their firewall rules, and the files that those include. */
import { readFile, realpath, stat } from 'node:fs/promises';
import { basename, dirname, join, resolve } from 'node:path';
import { HostFiles } from '../foreign-files.ts';
import { includedPaths, type OwnRules, ownRulesIn } from './saved-ruleset-text.ts';

/** Where distributions and common guides keep the rules. A `*` may stand in the last part of a path. */
const USUAL_FILES = [
  '/etc/ip*tables*',
  '/etc/iptables/*',
  '/etc/network/ip*tables*',
  '/etc/sysconfig/ip*tables',
  '/etc/systemd/scripts/ip*save',
  '/var/lib/iptables/*',
  '/var/lib/ip6tables/*',
  '/etc/firewall*',
  '/etc/nftables*',
  '/etc/nftables/*',
  '/etc/nftables/rules/*',
  '/etc/nftables.d/*',
  '/etc/sysconfig/nftables.conf',
  '/var/lib/nftables/*',
];
/** Matches the names of backups, which are not loaded at boot unless a file includes them. */
const BACKUP = /(~|\.(bak(\.\w{6})?|backup|old|orig|dpkg-\w+|rpm\w+))$/;
/** The size limits of one file and of all. They are high, because files with blocklists are large. */
export const FILE_MIB_MAX = 64;
const TOTAL_MIB_MAX = 256;
export const FILES_MAX = 1_024;

export interface SavedFile {
  /** The path under which the file was found first. */
  readonly path: string;
  /** The path without links, with the root's own path. */
  readonly realPath: string;
  /** The content as Latin-1, which keeps every byte. */
  readonly text: string;
  readonly own: OwnRules | null;
  /** The files behind each path that the text includes; left out for a path that is ambiguous, or was not read. */
  readonly includes: ReadonlyMap<string, readonly SavedFile[]>;
}

export interface SavedFiles {
  readonly files: readonly SavedFile[];
  /** The paths of the files that exceed the size limit. */
  readonly tooLarge: readonly string[];
  /** Whether the search has ended early, at the limit for the number or the total size of the files. */
  readonly isCutShort: boolean;
}

/** Reads the saved rulesets of the host whose file system is at `root`. */
export async function readSavedFiles(root: string): Promise<SavedFiles> {
  const byRealPath = new Map<string, SavedFile | null>();
  const tooLarge: string[] = [];
  let bytesLeft = TOTAL_MIB_MAX << 20;
  let isCutShort = false;

  async function read(path: string): Promise<SavedFile | null> {
    const found = await regularFile(join(root, path));
    if (found === null) return null;
    const { realPath, bytes } = found;
    const known = byRealPath.get(realPath);
    if (known !== undefined) return known;
    isCutShort ||= byRealPath.size === FILES_MAX || bytesLeft < 0;
    if (isCutShort) return null;

    byRealPath.set(realPath, null);
    if (bytes > FILE_MIB_MAX << 20) {
      tooLarge.push(path);
      return null;
    }
    bytesLeft -= bytes;
    const text = await readFile(realPath, 'latin1').catch(() => null);
    if (text === null) return null;
    const includes = new Map<string, readonly SavedFile[]>();
    const file = { path, realPath, text, own: ownRulesIn(text), includes };
    byRealPath.set(realPath, file);
    for (const included of includedPaths(text).slice(0, FILES_MAX)) {
      const files = await readIncluded(path, included);
      if (files !== null) includes.set(included, files);
    }
    return file;
  }

  async function readIncluded(from: string, included: string): Promise<readonly SavedFile[] | null> {
    const wanted = Buffer.from(included, 'latin1').toString();
    const places: (SavedFile | null)[][] = [];
    // Depending on its version, nft looks for a relative path beside the file, or in /etc.
    for (const pattern of new Set([resolve(dirname(from), wanted), resolve('/etc', wanted)])) {
      const files: (SavedFile | null)[] = [];
      for (const path of await expand(root, pattern))
        if ((await regularFile(join(root, path))) !== null) files.push(await read(path));
      if (files.length > 0) places.push(files);
    }
    const [files, ...others] = places;
    // nft accepts a wildcard that matches nothing.
    if (files === undefined) return /^[^*?[]*\*[^/?[]*$/.test(wanted) ? [] : null;
    return others.length === 0 && files.every((file) => file !== null) ? files : null;
  }

  for (const pattern of USUAL_FILES)
    for (const path of await expand(root, pattern)) if (!BACKUP.test(path)) await read(path);
  return { files: [...byRealPath.values()].filter((file) => file !== null), tooLarge, isCutShort };
}

async function expand(root: string, pattern: string): Promise<readonly string[]> {
  if (!pattern.includes('*')) return [pattern];

  const literals = basename(pattern).split(/\*+/);
  const wanted = new RegExp(`^${literals.map((part) => part.replace(/\W/g, '\\$&')).join('.*')}$`, 's');
  const names = await new HostFiles(root).names(dirname(pattern));
  return names
    .filter((name) => wanted.test(name) && !name.startsWith('.'))
    .map((name) => join(dirname(pattern), name));
}

/**
 * The real path and size of a regular file. Null for anything else, such as a pipe, whose reader would wait
 * forever.
 */
async function regularFile(
  path: string,
): Promise<{ readonly realPath: string; readonly bytes: number } | null> {
  try {
    const stats = await stat(path);
    return stats.isFile() ? { realPath: await realpath(path), bytes: stats.size } : null;
  } catch {
    return null;
  }
}
