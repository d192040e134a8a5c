/**
 * Installs and removes the configuration files for other programs (deploy/host), by the rules of a package manager:
 * files in /usr are replaced, while files in /etc belong to the administrator once they have been edited.
 *
 * Where /usr refuses a file, a copy goes to /etc, which the other programs read first. The copy ends with its checksum,
 * by which any later release tells whether it was edited.
 */
import { hash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { readdir, readFile, rm, rmdir } from 'node:fs/promises';
import { join, relative } from 'node:path';
import { systemReason } from '../../lib/errors.ts';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { NETWORKD_DROP_IN, removeNetworkdDropIn } from '../../migrate/networkd-drop-in.ts';

const FIREWALLD_SERVICE = '/usr/lib/firewalld/services/tsflannel.xml';
/** The directories that hold nothing but tsflannel's files, innermost first. */
const OWN_DIRECTORIES = ['/usr/share/tsflannel/firewalld', '/usr/share/tsflannel'];
/** Part of the file format: the start of a copy's last line, after the comment sign. */
const COPY_NOTE = 'tsflannel updates this file unless it is edited. SHA-256 of the lines above:';

/** Installs the files, and returns a note for each that cannot be written. The agent runs without them. */
export async function installHostFiles(shipped: string): Promise<readonly string[]> {
  const notes: string[] = [...(await removeNetworkdDropIn())];
  for (const [path, text] of await hostFiles(shipped)) {
    try {
      if (path.startsWith('/usr/')) await installInUsr(path, text);
      else if (!existsSync(path)) await write(path, text);
    } catch (error) {
      const refused = pathInEtc(path);
      notes.push(`Skipped ${refused}: ${systemReason(error)}. "tsflannel doctor" reports if it is needed.`);
    }
  }
  return notes;
}

/** Writes a file in /usr, or else its copy in /etc. Throws if that fails too. */
async function installInUsr(path: string, text: string): Promise<void> {
  const copyPath = pathInEtc(path);
  const isInUsr = (await readIfPresent(path)) === text || (await tryWrite(path, text));
  const found = await readIfPresent(copyPath);
  if (found !== undefined && !isUneditedCopy(copyPath, found)) return;
  const copy = withChecksum(copyPath, text);
  if (!isInUsr && found !== copy) await write(copyPath, copy);
  // Remove the copy in /etc, which would hide later versions of the file in /usr.
  if (isInUsr && found !== undefined) await rm(copyPath);
}

/** Removes the installed files, and returns a note for each that stays. */
export async function removeHostFiles(shipped: string): Promise<readonly string[]> {
  const notes: string[] = [...(await removeNetworkdDropIn())];
  for (const [path, text] of await hostFiles(shipped))
    for (const place of placesOf(path)) {
      const found = await readIfPresent(place);
      if (found === undefined) continue;
      const isCopy = place !== path;
      // A file without COPY_NOTE was written by the administrator or by "doctor --fix", and stays.
      if (isCopy && !found.includes(COPY_NOTE)) continue;
      const isEdited = isCopy ? !isUneditedCopy(place, found) : path.startsWith('/etc/') && found !== text;
      if (isEdited) notes.push(`Kept ${place}, which was edited.`);
      else if (path === FIREWALLD_SERVICE && (await firewalldUsesService()))
        notes.push(`Kept ${place}: firewalld discards its configuration if a service in use is missing.`);
      else await rm(place).catch((error: unknown) => notes.push(`Kept ${place}: ${systemReason(error)}.`));
    }
  for (const directory of OWN_DIRECTORIES.flatMap(placesOf)) await rmdir(directory).catch(() => undefined); // absent, or not empty
  return notes;
}

/** The paths of all files that installing or removing may change. */
export async function hostFilePaths(shipped: string): Promise<readonly string[]> {
  const files = await hostFiles(shipped);
  return [...[...files.keys()].flatMap(placesOf), NETWORKD_DROP_IN];
}

function placesOf(path: string): readonly string[] {
  return [...new Set([path, pathInEtc(path)])];
}

function pathInEtc(path: string): string {
  return path.replace(/^\/usr\/(lib|share)\//, '/etc/');
}

function withChecksum(path: string, text: string): string {
  const note = `${COPY_NOTE} ${sha256(text)}`;
  return path.endsWith('.xml') ? `${text}<!-- ${note} -->\n` : `${text}# ${note}\n`;
}

function isUneditedCopy(path: string, found: string): boolean {
  const linesAbove = found.slice(0, found.trimEnd().lastIndexOf('\n') + 1);
  return found === withChecksum(path, linesAbove);
}

function write(path: string, text: string): Promise<void> {
  return writeFileAtomic(path, text, { mode: 0o644, parentMode: 0o755 });
}

function tryWrite(path: string, text: string): Promise<boolean> {
  return write(path, text).then(
    () => true,
    () => false,
  );
}

function sha256(text: string): string {
  return hash('sha256', text);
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
