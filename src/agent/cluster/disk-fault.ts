/** Recognises the errors of a full, read-only or broken disk. disk-recovery.ts keeps a member running through them. */
import { EXIT, isSystemError, TsflannelError } from '../../lib/errors.ts';

/** The disk errors, each with its errno code and libc's message for it. LevelDB reports only the message. */
const FAULTS = [
  { code: 'ENOSPC', words: 'No space left on device', reason: 'the disk is full' },
  { code: 'EDQUOT', words: 'Disk quota exceeded', reason: 'the disk quota is exceeded' },
  { code: 'EROFS', words: 'Read-only file system', reason: 'the file system is read-only' },
  { code: 'EIO', words: 'Input/output error', reason: 'the disk reports I/O errors' },
] as const;

/** Why a disk takes no writes. */
export class DiskFault {
  readonly reason: string;

  constructor(reason: string) {
    this.reason = reason;
  }
}

/**
 * Awaits `work`, and turns a disk error into a TsflannelError (exit 1). The message names the control socket if the
 * error carries its address, and otherwise `directory`.
 */
export async function onDisk<T>(directory: string, work: Promise<T>): Promise<T> {
  try {
    return await work;
  } catch (error) {
    const fault = error instanceof TsflannelError ? null : diskFault(error);
    if (fault === null) throw error;
    const socket = error instanceof Error && 'address' in error ? error.address : undefined;
    throw TsflannelError.of(
      'disk-refuses',
      EXIT.failed,
      `${socket ?? `The data directory ${directory}`} cannot be written: ${fault.reason}.`,
      'Free up space or repair the disk, then start the agent again. Containers stay ' +
        'connected. See "Runbooks" in docs/guides/operations.md.',
      { cause: error },
    );
  }
}

export function diskFault(error: unknown): DiskFault | null {
  if (!(error instanceof Error)) return null;
  const fault = FAULTS.find((one) => isSystemError(error, one.code) || error.message.includes(one.words));
  return fault === undefined ? diskFault(error.cause) : new DiskFault(fault.reason);
}
