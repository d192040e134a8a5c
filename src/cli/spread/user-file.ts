/** Edits a file in a user's project as root: the file keeps its owner, its mode and a link that leads to it. */
import { isUtf8 } from 'node:buffer';
import { lstat, realpath, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { readFileBounded, writeFileAtomic } from '../../lib/atomic-file.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';

const BYTES_MAX: number = 1 << 20;

export interface UserFile {
  readonly path: string;
  /** Null if the file does not exist. */
  readonly text: string | null;
  readonly mode: number;
  readonly owner: { readonly uid: number; readonly gid: number };
}

export async function readUserFile(directory: string, name: string): Promise<UserFile> {
  const given = join(directory, name);
  if ((await lstat(given).catch(() => null)) === null)
    return { path: given, text: null, mode: 0o644, owner: await stat(directory) };
  const path = await realpath(given);
  if (!path.startsWith(join(await realpath(directory), '/')))
    throw unusable(
      `${name} is a link to ${path}, which other projects may use.`,
      'Replace the link with a copy.',
    );
  const found = await stat(path);
  const bytes = await readFileBounded(path, BYTES_MAX);
  if (!found.isFile() || bytes?.length !== found.size || !isUtf8(bytes))
    throw unusable(
      `${path} is not a UTF-8 text file of up to ${BYTES_MAX >> 20} MiB.`,
      'Convert or rename it.',
    );
  return { path, text: Buffer.from(bytes).toString(), mode: found.mode & 0o777, owner: found };
}

/** Null removes the file. */
export async function writeUserFile({ path, mode, owner }: UserFile, text: string | null): Promise<void> {
  if (text === null) await rm(path, { force: true });
  else await writeFileAtomic(path, text, { mode, ...(process.geteuid?.() === 0 && { owner }) });
}

function unusable(text: string, fix: string): TsflannelError {
  return TsflannelError.of('unusable-file', EXIT.failed, text, fix);
}
