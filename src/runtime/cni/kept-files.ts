/**
 * The two files of a CNI configuration that the agent keeps: a link in the runtime's folder, and its target in /run. After a
 * boot the link leads nowhere, so the runtime starts no pod until the agent has written the target.
 */
import { lstat, lutimes, mkdir, readlink, rename, rm, stat, symlink } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { writeFileAtomic } from '../../lib/atomic-file.ts';
import type { CniNetwork } from './config.ts';
import { type CniFile, readCniBytes } from './host-files.ts';

export interface CniSettings {
  /** The link. */
  readonly path: string;
  /** The file, in a folder that a boot empties. */
  readonly target: string;
  /** Left out to continue the network that the link's folder has for this host's subnet. */
  readonly network?: CniNetwork;
  /** Another program's configuration. Its MTU is kept if lower, and its network is continued if the folder has none. */
  readonly replaced?: CniFile;
  /** The name of the network if there is none to continue. */
  readonly defaultName?: string;
}

/** Resolves with false if both files were right, and so were not touched. */
export async function writeKeptFiles(root: string, settings: CniSettings, text: string): Promise<boolean> {
  const { link, target } = pathsOf(root, settings);
  const hasChanged = readCniBytes(target)?.toString() !== text;
  if (hasChanged) await writeFileAtomic(target, text, { mode: 0o644, parentMode: 0o755 });
  else if (await areKeptFilesInPlace(root, settings)) return false;
  await replaceLink(link, target, await versionOf(target));
  return true;
}

/** Whether the link leads to the target, and was renewed after the target's last change. */
export async function areKeptFilesInPlace(root: string, settings: CniSettings): Promise<boolean> {
  const { link, target } = pathsOf(root, settings);
  if (!(await leadsTo(link, target)) || readCniBytes(target) === null) return false;
  return (await lstat(link)).mtimeMs === (await versionOf(target)).getTime();
}

/** Whether the link exists, with or without its target. */
export function hasKeptLink(root: string, settings: CniSettings): Promise<boolean> {
  const { link, target } = pathsOf(root, settings);
  return leadsTo(link, target);
}

/** Leaves the files as a boot does. The link stays, so that containerd does not go on to another configuration. */
export async function withdrawKeptFiles(root: string, settings: CniSettings): Promise<void> {
  const { link, target } = pathsOf(root, settings);
  if (readCniBytes(target) === null) return;
  await rm(target);
  await replaceLink(link, target, new Date(0));
}

/** Resolves with the path of the link if that was removed. */
export async function removeKeptFiles(root: string, settings: CniSettings): Promise<readonly string[]> {
  const removed = await removeKeptLink(root, settings);
  await rm(pathsOf(root, settings).target, { force: true });
  return removed;
}

/** Leaves a file that somebody has put in the link's place. */
export async function removeKeptLink(root: string, settings: CniSettings): Promise<readonly string[]> {
  const { link, target } = pathsOf(root, settings);
  if (!(await leadsTo(link, target))) return [];
  await rm(link);
  return [settings.path];
}

/** Renames a new link into place. Runtimes watch only their folder, and containerd ignores a link that is merely created. */
async function replaceLink(link: string, target: string, version: Date): Promise<void> {
  const temporary = join(dirname(link), `.${basename(link)}.new`);
  await mkdir(dirname(link), { recursive: true, mode: 0o755 });
  await rm(temporary, { force: true });
  await symlink(target, temporary);
  try {
    await lutimes(temporary, version, version);
    await rename(temporary, link);
  } finally {
    await rm(temporary, { force: true });
  }
}

/**
 * The target's time of change, in whole seconds, which every file system can store. The link gets the same time, so that an
 * agent notices if its predecessor was killed between the two files.
 */
async function versionOf(target: string): Promise<Date> {
  const { mtime } = await stat(target);
  mtime.setMilliseconds(0);
  return mtime;
}

async function leadsTo(link: string, target: string): Promise<boolean> {
  return (await readlink(link).catch(() => null)) === target;
}

function pathsOf(root: string, { path, target }: CniSettings): { link: string; target: string } {
  return { link: join(root, path), target: join(root, target) };
}
