/** Has the runtime read a file of a container, as `docker cp` does. That works where the agent cannot see the runtime's files. */
import type { EngineClient } from '../engine/engine-client.ts';

const BLOCK_BYTES = 512;
const TAR_SIZE = { start: 124, end: 136 };
const TAR_TYPE_AT = 156;
/** The tar type flag of a pax extended header, which holds attributes of the next entry. */
const EXTENDED = 'x';
const REGULAR = '0';

/**
 * The content of a file in a container; null if it is not a regular file. Throws EngineError, including when the
 * download exceeds `bytesMax`.
 */
export async function readArchivedFile(
  client: Pick<EngineClient, 'download'>,
  file: { readonly container: string; readonly path: string },
  bytesMax: number,
  signal: AbortSignal,
): Promise<string | null> {
  const url = `/containers/${file.container}/archive?path=${encodeURIComponent(file.path)}`;
  return firstFile(await client.download(url, bytesMax, signal))?.toString('latin1') ?? null;
}

function firstFile(tar: Buffer): Buffer | null {
  let start = 0;
  while (start + BLOCK_BYTES <= tar.length) {
    const header = tar.toString('latin1', start, start + BLOCK_BYTES);
    const size = Number.parseInt(header.slice(TAR_SIZE.start, TAR_SIZE.end), 8);
    start += BLOCK_BYTES;
    if (!(size >= 0 && start + size <= tar.length)) return null;
    if (header[TAR_TYPE_AT] === REGULAR) return tar.subarray(start, start + size);
    if (header[TAR_TYPE_AT] !== EXTENDED) return null;
    start += Math.ceil(size / BLOCK_BYTES) * BLOCK_BYTES;
  }
  return null;
}
