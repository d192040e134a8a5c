/** Reads files that the user names, and standard input, up to a given size. Throws TsflannelError (exit 2) when it fails. */
import { createReadStream } from 'node:fs';
import type { Readable } from 'node:stream';
import { decodeText } from '../config/user-input.ts';
import { readBounded } from '../lib/async/read-bounded.ts';
import { EXIT, isSystemError, systemReason, TsflannelError, type UserError } from '../lib/errors.ts';

export async function readInputFile(path: string, bytesMax: number): Promise<string> {
  return decodeText(await readInputBytes(path, bytesMax));
}

export async function readInputBytes(path: string, bytesMax: number): Promise<Buffer> {
  return await readStream(createReadStream(path), path, bytesMax);
}

export async function readInput(stdin: Readable, bytesMax: number): Promise<string> {
  return decodeText(await readStream(stdin, 'standard input', bytesMax));
}

async function readStream(stream: Readable, name: string, bytesMax: number): Promise<Buffer> {
  try {
    return await readBounded(stream, bytesMax);
  } catch (cause) {
    throw unreadable(name, cause);
  }
}

function unreadable(name: string, cause: unknown): TsflannelError {
  const reason = isSystemError(cause, 'ENOENT') ? 'the file does not exist' : systemReason(cause);
  return TsflannelError.of(
    'unreadable-input',
    EXIT.usage,
    `Cannot read ${name}: ${reason}.`,
    'Give the path of a file that you can read.',
    { cause },
  );
}

/** The error for an invalid file. The path is put first, because flannel's messages name no file. */
export function errorInFile(path: string, refusal: UserError): TsflannelError {
  return new TsflannelError({ ...refusal, text: `${path}: ${refusal.text}` });
}
