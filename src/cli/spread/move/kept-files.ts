/** Keeps the files that an old container has outside its mounts, as an image on the old host. */
import { shellWord } from '../../../lib/text/shell-word.ts';
import { byteSize } from '../../text/format.ts';
import { largeContainers } from '../host/own-files.ts';
import type { Conflict } from '../project/placement.ts';
import type { Engine, OldHost, RemoteContainer, Source } from './old-host.ts';

/** The most characters of a container's name that fit into an image's tag, beside its id. */
const TAG_NAME_LENGTH_MAX = 100;
/** Covers a container that is not large, and the free blocks that ext4 keeps even from root. */
const SPARE_BYTES = 30_000_000;
/** Templates of `docker image inspect` for the two files of an archive that `docker load` reads. */
const CONFIG_FORMAT =
  '{"created":{{json .Created}},"os":"linux","architecture":{{json .Architecture}},"config":{{json .Config}},"rootfs":{"type":"layers","diff_ids":{{json .RootFS.Layers}}}}';
const MANIFEST_FORMAT =
  '[{"Config":"config","RepoTags":{{json .RepoTags}},"Layers":{{json .RootFS.Layers}}}]';

type Named = Pick<RemoteContainer, 'name' | 'id'>;

export function keptImage({ name, id }: Named): string {
  return `tsflannel-kept:${name.slice(0, TAG_NAME_LENGTH_MAX)}-${id.slice(0, 12)}`;
}

/** Refuses an old host that lacks the space for the images of these containers. */
export async function keepingConflicts(
  oldHost: Pick<OldHost, 'shell' | 'freeSpace'>,
  { host, engine }: Pick<Source, 'host' | 'engine'>,
  containers: readonly Named[],
): Promise<readonly Conflict[]> {
  const names = containers.map(({ name }) => name);
  const large = await largeContainers(oldHost.shell, names);
  // containerd stores a layer twice: compressed and unpacked.
  const copies = engine.hasContainerdStore ? 2 : 1;
  const needed = large.reduce((sum, { bytes }) => sum + bytes * copies, names.length * SPARE_BYTES);
  const free = await oldHost.freeSpace();
  if (needed <= free) return [];
  return [
    {
      text: `Docker on ${host} needs ${byteSize(needed)} to keep the files that ${names.join(', ')} has outside its mounts, and has ${byteSize(free)} free.`,
      fix: `Free some space on ${host}.`,
    },
  ];
}

/** Keeps each stopped container's own files as an image. Throws TsflannelError (exit 1). */
export async function keepFiles(
  oldHost: Pick<OldHost, 'require'>,
  engine: Engine,
  containers: readonly RemoteContainer[],
  signal?: AbortSignal,
): Promise<void> {
  for (const container of containers)
    await oldHost.require(
      `keep the files of ${container.name} as an image`,
      script(container, engine),
      signal,
    );
}

/** Deletes the images of `keepFiles`, as far as they exist. */
export async function discardFiles(
  oldHost: Pick<OldHost, 'output'>,
  containers: readonly Named[],
): Promise<void> {
  await oldHost.output(`docker rmi --no-prune ${containers.map(keptImage).map(shellWord).join(' ')}`);
}

/**
 * Commits a container with its variables and the labels of Compose and tsflannel emptied. The classic store also records
 * the container's own settings in the image, so there the image is replaced by one with the same layers. `docker load`
 * reads no layer that it has already, so the archive needs none. Its files are in memory, because a disk
 * on which root can still write may be full for the SSH user.
 */
function script(container: RemoteContainer, { hasContainerdStore }: Engine): string {
  const { id, variables, labels } = container;
  const changes = [
    ...variables.filter((key) => key !== 'PATH').map((key) => `ENV ${JSON.stringify(key)}=""`),
    ...labels
      .filter((key) => /^(com\.docker\.compose|io\.tsflannel)\./.test(key))
      .map((key) => `LABEL ${JSON.stringify(key)}=""`),
  ].map((change) => shellWord(`--change=${change}`));
  const image = shellWord(keptImage(container));
  const commit = `docker rmi --no-prune ${image} 2>/dev/null; set -e
    committed=$(docker commit ${changes.join(' ')} ${id} ${image})`;
  if (hasContainerdStore) return commit;
  return `${commit}
    files=$(mktemp -d -p /dev/shm || mktemp -d); trap 'rm -r "$files"' EXIT
    docker image inspect --format ${shellWord(CONFIG_FORMAT)} ${image} >"$files/config"
    docker image inspect --format ${shellWord(MANIFEST_FORMAT)} ${image} >"$files/manifest.json"
    tar -C "$files" -cf - config manifest.json | docker load
    docker rmi --no-prune "$committed"`;
}
