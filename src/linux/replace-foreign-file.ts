/** Replaces the content of an administrator's file atomically, and keeps the original and all that protects the file. */
import { randomBytes } from 'node:crypto';
import { link, open, unlink } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { HostError } from '../lib/errors.ts';
import { writeFileAtomic } from '../lib/files/atomic-file.ts';
import { copyAttributes } from './syscalls/extended-attributes.ts';

/**
 * Replaces the content `before` of the file at `path`, which is no symbolic link, with `after`. The new file has the
 * same owner, mode, ACL and SELinux label. Resolves to the path of the original, whose name begins with a dot so that
 * no wildcard includes it. After a HostError, whose message says why, or a system error, the file is unchanged.
 */
export async function replaceForeignFile(path: string, before: Buffer, after: Buffer): Promise<string> {
  await using original = await open(path, 'r');
  const { mode, uid, gid, nlink } = await original.stat();
  if (nlink > 1) throw new HostError('it has further hard links, which would keep the old content');
  if (!before.equals(await original.readFile())) throw new HostError('another program has just changed it');

  const backup = join(dirname(path), `.${basename(path)}.bak.${randomBytes(3).toString('hex')}`);
  await link(path, backup);
  try {
    await writeFileAtomic(path, after, {
      mode: mode & 0o7777,
      owner: { uid, gid },
      prepare: (fd) => copyAttributes(original.fd, fd),
    });
  } catch (error) {
    // The backup goes only while the original still has its own name too.
    if ((await original.stat()).nlink === 1) return backup;
    await unlink(backup);
    throw error;
  }
  return backup;
}
