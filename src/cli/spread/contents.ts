/** Looks at what the volumes and paths of a project hold on this host. */
import { open, opendir, stat } from 'node:fs/promises';
import type { Docker, Volume } from './docker.ts';
import type { Content, Mount } from './storage.ts';

/** A file without a zero byte in this many first bytes counts as text. */
const SAMPLE_BYTES = 4_096;

export async function readContents(
  docker: Docker,
  mounts: readonly Mount[],
): Promise<ReadonlyMap<string, Content>> {
  const volumes = await docker.volumes(mounts.map(({ source }) => source));
  const contents = new Map<string, Content>();
  for (const { kind, source } of mounts) {
    if (kind === 'path') contents.set(source, await pathContent(source));
    if (kind === 'volume')
      contents.set(source, await volumeContent(volumes.find(({ Name }) => Name === source)));
  }
  return contents;
}

export async function volumeContent(volume: Volume | undefined): Promise<Content> {
  if (volume === undefined || volume.Options?.['type'] === 'tmpfs') return 'empty';
  // The mount point of a plugin or device is empty while no container uses the volume.
  if (volume.Driver !== 'local' || volume.Options?.['device'] !== undefined) return 'data';
  return await directoryContent(volume.Mountpoint).catch(() => 'data');
}

export async function pathContent(path: string): Promise<Content> {
  try {
    const found = await stat(path);
    if (found.isDirectory()) return await directoryContent(path);
    return found.isFile() ? await fileContent(path) : 'special';
  } catch (error) {
    return error instanceof Error && 'code' in error && error.code === 'ENOENT' ? 'empty' : 'data';
  }
}

async function directoryContent(path: string): Promise<Content> {
  for await (const { name } of await opendir(path)) if (!/^\.(git)?keep$/.test(name)) return 'data';
  return 'empty';
}

async function fileContent(path: string): Promise<Content> {
  await using file = await open(path);
  const { buffer, bytesRead } = await file.read({ buffer: Buffer.alloc(SAMPLE_BYTES) });
  if (bytesRead === 0) return 'empty';
  return buffer.subarray(0, bytesRead).includes(0) ? 'data' : 'text-file';
}
