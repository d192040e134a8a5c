/**
 * Extracts an archive from the old host into a staging directory with this host's GNU tar. If that directory starts
 * empty, GNU tar writes nothing outside it: it rejects names with `..`, strips leading slashes, and waits until
 * the end to create symlinks that point outside.
 */
import { spawn } from 'node:child_process';
import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { messageOf } from '../../../lib/errors.ts';
import { runTool, toolEnvironment } from '../../../linux/tools.ts';
import { type ArchiveCounter, MalformedArchive } from './archive.ts';

const TAR_ARGUMENTS: readonly string[] = [
  '--extract',
  '--file=-',
  '--numeric-owner',
  '--same-owner',
  '--same-permissions',
  '--blocking-factor=256',
  '--read-full-records',
  '--warning=no-timestamp',
];
const REASON_LENGTH_MAX = 500;

/** The archive was received, but is damaged or could not be written. */
export class ExtractionFailed extends Error {}

export async function hasGnuTar(): Promise<boolean> {
  return (await runTool('tar', ['--version']).catch(() => '')).includes('GNU tar');
}

/**
 * Extracts an archive of one directory into the empty directory `staging`, and returns the extracted directory's path.
 * Throws ExtractionFailed, or the error from reading `archive`.
 */
export async function extract(
  archive: AsyncIterable<Buffer>,
  staging: string,
  counter: ArchiveCounter,
): Promise<string> {
  const env = { ...toolEnvironment(), TAR_OPTIONS: undefined };
  const tar = spawn('tar', TAR_ARGUMENTS, { cwd: staging, env, stdio: ['pipe', 'ignore', 'pipe'] });
  const ended = new Promise<unknown>((resolve) => tar.on('error', resolve).on('close', resolve));
  let complaint = '';
  let readError: unknown;
  tar.stderr.setEncoding('utf8').on('data', (text: string) => {
    complaint = (complaint + text).slice(0, REASON_LENGTH_MAX);
    // Kill tar after an error such as a full disk, or it would go on to read the rest of the archive.
    if (complaint.includes('\n') && /: (Cannot|Wrote only) /.test(complaint)) tar.kill();
  });

  async function* counted(): AsyncGenerator<Buffer> {
    try {
      for await (const chunk of archive) {
        counter.add(chunk);
        yield chunk;
      }
    } catch (error) {
      // A failed write to tar is thrown into this loop too, and must not count as a read error.
      if (!tar.stdin.destroyed) readError = error;
    }
  }
  await pipeline(counted, tar.stdin).catch(() => undefined); // tar's exit status and stderr explain a failed write
  const outcome = await ended;

  if (readError instanceof MalformedArchive)
    throw new ExtractionFailed(`the archive is damaged: ${readError.message}`);
  if (readError !== undefined) throw readError;
  if (outcome !== 0)
    throw new ExtractionFailed(complaint.split('\n')[0] || `tar failed (${messageOf(outcome ?? 'killed')})`);
  if (!counter.isComplete) throw new ExtractionFailed('the archive is cut off');
  const [top, ...others] = await readdir(staging, { withFileTypes: true });
  if (!top?.isDirectory() || others.length > 0)
    throw new ExtractionFailed('the archive is not of one directory');
  return join(staging, top.name);
}
