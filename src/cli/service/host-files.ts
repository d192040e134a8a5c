/**
 * Installs and removes the configuration files for other programs (deploy/host), by the rules of a package manager:
 * files in /usr are replaced, while files in /etc belong to the administrator once they have been edited.
 */
import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { readdir, readFile, rm, rmdir } from 'node:fs/promises';
import { join, relative } from 'node:path';
import { writeFileAtomic } from '../../lib/atomic-file.ts';
import { systemReason } from '../../lib/errors.ts';

const FIREWALLD_SERVICE = '/usr/lib/firewalld/services/tsflannel.xml';
/** The directories that hold nothing but tsflannel's files, innermost first. */
const OWN_DIRECTORIES = ['/usr/share/tsflannel/firewalld', '/usr/share/tsflannel'];
/** Installed up to 0.3.0. It also made systemd-networkd keep routes that the administrator had changed. */
const NETWORKD_DROP_IN = '/usr/lib/systemd/networkd.conf.d/tsflannel.conf';
const NETWORKD_DROP_IN_SHA256 = '0606e2f6d6ba0c6d027d0b03d625b34e4607e598dde6dbcd06788426e4b3b025';

/** Returns a note for each file that cannot be written, as on a read-only /usr. The agent runs without them. */
export async function installHostFiles(shipped: string): Promise<readonly string[]> {
  const notes: string[] = [...(await removeNetworkdDropIn())];
  for (const [path, text] of await hostFiles(shipped)) {
    const found = await readIfPresent(path);
    if (found === text || (found !== undefined && path.startsWith('/etc/'))) continue;
    await writeFileAtomic(path, text, { mode: 0o644, parentMode: 0o755 }).catch((error: unknown) =>
      notes.push(`Skipped ${path}: ${systemReason(error)}. "tsflannel doctor" reports if it is needed.`),
    );
  }
  return notes;
}

/** Returns a note for each file that stays. */
export async function removeHostFiles(shipped: string): Promise<readonly string[]> {
  const notes: string[] = [...(await removeNetworkdDropIn())];
  for (const [path, text] of await hostFiles(shipped)) {
    const found = await readIfPresent(path);
    if (found === undefined) continue;
    if (found !== text && path.startsWith('/etc/')) notes.push(`Kept ${path}, which was edited.`);
    else if (path === FIREWALLD_SERVICE && (await firewalldUsesService()))
      notes.push(`Kept ${path}: firewalld discards its configuration if a service in use is missing.`);
    else await rm(path);
  }
  for (const directory of OWN_DIRECTORIES) await rmdir(directory).catch(() => undefined); // absent, or not empty
  return notes;
}

/** The paths of all files that installing or removing may change. */
export async function hostFilePaths(shipped: string): Promise<readonly string[]> {
  const files = await hostFiles(shipped);
  return [...files.keys(), NETWORKD_DROP_IN];
}

/** Returns a note if the file was there. */
async function removeNetworkdDropIn(): Promise<readonly string[]> {
  const found = await readIfPresent(NETWORKD_DROP_IN);
  if (found === undefined) return [];
  if (createHash('sha256').update(found).digest('hex') !== NETWORKD_DROP_IN_SHA256)
    return [`Kept ${NETWORKD_DROP_IN}, which was edited.`];
  try {
    await rm(NETWORKD_DROP_IN);
  } catch (error) {
    return [`Cannot remove the obsolete ${NETWORKD_DROP_IN}: ${systemReason(error)}. Remove it yourself.`];
  }
  return [`Removed the obsolete ${NETWORKD_DROP_IN}. This takes effect when systemd-networkd next starts.`];
}

/** The texts of the files below `shipped`, by their paths on the host. */
async function hostFiles(shipped: string): Promise<ReadonlyMap<string, string>> {
  const files = new Map<string, string>();
  for (const top of ['etc', 'usr'])
    for (const file of await filesBelow(join(shipped, top)))
      files.set(`/${relative(shipped, file)}`, await readFile(file, 'utf8'));
  return files;
}

async function firewalldUsesService(): Promise<boolean> {
  for (const directory of ['/etc/firewalld/zones', '/etc/firewalld/policies'].filter(existsSync))
    for (const file of await filesBelow(directory))
      if ((await readIfPresent(file))?.includes('"tsflannel"')) return true;
  return false;
}

async function filesBelow(directory: string): Promise<readonly string[]> {
  const entries = await readdir(directory, { recursive: true, withFileTypes: true });
  return entries
    .filter((entry) => !entry.isDirectory())
    .map(({ parentPath, name }) => join(parentPath, name));
}

export async function readIfPresent(path: string): Promise<string | undefined> {
  return existsSync(path) ? await readFile(path, 'utf8') : undefined;
}
