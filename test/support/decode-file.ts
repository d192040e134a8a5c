/** Reads a state file from memory, for tests that try many contents. */
import type { StateFormat } from '../../src/lib/files/state-file.ts';
import { parseJsonBytes, unlessMalformed } from '../../src/lib/text/strict-json.ts';

/** Decodes the bytes of a state file as `StateFile.read` does, without a disk; undefined if they are damaged. */
export function decodeFile<T>({ schema, bytesMax }: StateFormat<T>, bytes: Uint8Array): T | undefined {
  return unlessMalformed(() => schema(parseJsonBytes(bytes, bytesMax)));
}
