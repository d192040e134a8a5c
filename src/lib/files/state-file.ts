/**
 * A JSON file in which tsflannel keeps state for a later process. It is read within a size limit, checked against a
 * schema, replaced atomically, and readable only by its owner. docs/internals/formats.md lists these files.
 *
 * A schema accepts fields that it does not know, so that a release can add some and still be downgraded.
 */
import { rm } from 'node:fs/promises';
import { isDeepStrictEqual } from 'node:util';
import { DecodeError, type Parser, parseJsonBytes } from '../text/strict-json.ts';
import { readFileBounded, readFileBoundedSync, writeFileAtomic } from './atomic-file.ts';

export interface StateFormat<T> {
  readonly schema: Parser<T>;
  /** The size limit of the file. A longer file counts as damaged. */
  readonly bytesMax: number;
  /** The JSON text that the schema accepts; `JSON.stringify` by default. */
  readonly stringify?: (content: T) => string;
  /** The mode for missing parent directories. Without it a missing directory is an error. */
  readonly parentMode?: number;
  /** The error for a damaged file. Without it such a file counts as missing. */
  readonly damaged?: (path: string, cause: DecodeError) => Error;
}

/**
 * Reads and writes one such file. The methods reject with the system's error if the file cannot be accessed.
 * Writes must not overlap.
 */
export class StateFile<T> {
  readonly path: string;
  readonly #format: StateFormat<T>;
  /** What this object has last read or written. */
  #content: T | null = null;

  constructor(path: string, format: StateFormat<T>) {
    this.path = path;
    this.#format = format;
  }

  /**
   * Reads the file; null if there is no such file. For a damaged file it throws the format's `damaged` error,
   * or else returns null.
   */
  async read(): Promise<T | null> {
    return this.#parse(await readFileBounded(this.path, this.#format.bytesMax));
  }

  /**
   * Like `read`, for a file in the run directory that describes the running kernel: if it was written before the last
   * boot, it counts as missing.
   */
  async readOfBoot(this: StateFile<T & { readonly bootId: string }>, bootId: string): Promise<T | null> {
    const content = this.#parse(readFileBoundedSync(this.path, this.#format.bytesMax));
    return content?.bootId === bootId ? content : null;
  }

  /** Replaces the file's content atomically; null removes the file. */
  async write(content: T | null): Promise<void> {
    const { parentMode } = this.#format;
    const options = { mode: 0o600, ...(parentMode !== undefined && { parentMode }) };
    if (content === null) await rm(this.path, { force: true });
    else await writeFileAtomic(this.path, encodeFile(this.#format, content), options);
    this.#content = content;
  }

  /** Like `write`, but does not touch the disk if this is what the object has last read or written. */
  async update(content: T | null): Promise<void> {
    if (!isDeepStrictEqual(content, this.#content)) await this.write(content);
  }

  #parse(bytes: Uint8Array | undefined): T | null {
    const { schema, bytesMax, damaged } = this.#format;
    this.#content = null;
    try {
      if (bytes !== undefined) this.#content = schema(parseJsonBytes(bytes, bytesMax));
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      if (damaged !== undefined) throw damaged(this.path, error);
    }
    return this.#content;
  }
}

export function encodeFile<T>({ stringify = JSON.stringify }: StateFormat<T>, content: T): string {
  return `${stringify(content)}\n`;
}
