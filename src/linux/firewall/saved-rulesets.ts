/**
 * Finds saved firewall rulesets that include tsflannel's rules. At each boot, such a file restores outdated rules,
 * which accept former members. The files are only read.
 */
import { readFile, realpath, stat } from 'node:fs/promises';
import { basename, dirname, join, resolve } from 'node:path';
import { HostFiles } from '../foreign-files.ts';
import { includedFiles, savedRulesetNote, tooLargeNote } from './saved-ruleset-text.ts';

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
/**
 * Matches the names of backups, which are skipped: none is loaded at boot, and the suggested command would overwrite
 * the backup.
 */
const BACKUP = /(~|\.(bak(\.\w{6})?|backup|old|orig|dpkg-\w+|rpm\w+))$/;
/** The size limit of a searched file. It is high, because files with blocklists are large. */
const FILE_MIB_MAX = 64;
const FILES_MAX = 1_024;

/** A note for each file with tsflannel's rules, with the command that saves it again. */
export async function savedRulesetNotes(root = '/'): Promise<readonly string[]> {
  const notes: string[] = [];
  const seen = new Set<string>();
  // Grows by the files that nftables files include.
  const patterns = new Set(USUAL_FILES);

  for (const pattern of patterns)
    for (const path of await expand(root, pattern)) {
      const file = await regularFile(join(root, path));
      if (file === null || seen.has(file.realPath)) continue;
      if (seen.size === FILES_MAX)
        return [...notes, `Only ${FILES_MAX} saved rulesets were searched for tsflannel's firewall rules.`];
      seen.add(file.realPath);

      if (file.bytes > FILE_MIB_MAX << 20) {
        notes.push(tooLargeNote(path, FILE_MIB_MAX));
        continue;
      }
      const text = (await readFile(file.realPath, 'utf8').catch(() => '')).trimStart();
      const note = savedRulesetNote(path, text);
      if (note !== null) notes.push(note);

      // Depending on its version, nft looks for a relative path beside the file, or in /etc.
      for (const included of includedFiles(text).slice(0, FILES_MAX))
        patterns.add(resolve(dirname(path), included)).add(resolve('/etc', included));
    }
  return notes;
}

async function expand(root: string, pattern: string): Promise<readonly string[]> {
  if (!pattern.includes('*')) return [pattern];

  const literals = basename(pattern).split(/\*+/);
  const wanted = new RegExp(`^${literals.map((part) => part.replace(/\W/g, '\\$&')).join('.*')}$`, 's');
  const names = await new HostFiles(root).names(dirname(pattern));
  return names
    .filter((name) => wanted.test(name) && !name.startsWith('.') && !BACKUP.test(name))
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
