/**
 * The names of the image that keeps an old container's own files, and the scripts that create it. Pure.
 *
 * The image gets none of the container's variables, labels, commands or health check, because any of them may be a secret.
 * It gets its name last, so an image of that name is complete.
 */
import { KEPT_REPOSITORY } from '../../../config/domain.ts';
import { shellWord } from '../../../lib/text/shell-word.ts';
import type { RemoteContainer } from './old-host.ts';

/** The most characters of a container's name that fit into an image's tag, beside its id and a suffix. */
const TAG_NAME_LENGTH_MAX = 100;
/** A template of `docker image inspect` for the configuration in an archive that `docker load` reads. */
const CONFIG_FORMAT =
  '{"created":{{json .Created}},"os":"linux","architecture":{{json .Architecture}},"config":{},"rootfs":{"type":"layers","diff_ids":{{json .RootFS.Layers}}}}';
/** The keys that a Dockerfile instruction takes literally. */
const PLAIN_KEY = /^[\w./:@[\]-]+$/;

export type Named = Pick<RemoteContainer, 'name' | 'id'>;

/**
 * - `commit` overwrites the container's settings, which is enough in containerd's store.
 * - `reload` loads the layers of a commit with an empty configuration, because the classic store also records the
 *   container's settings as they were.
 * - `export` copies the files of the container's image too, so it takes more time and space.
 */
export type Method = 'commit' | 'reload' | 'export';

export function keptImage({ name, id }: Named): string {
  return `${KEPT_REPOSITORY}:${name.slice(0, TAG_NAME_LENGTH_MAX)}-${id.slice(0, 12)}`;
}

/** The name of the image while it is created. */
export function unfinishedImage(container: Named): string {
  return `${keptImage(container)}.unfinished`;
}

/** Whether the method `commit` can empty all variables and labels of this container. */
export function canBlank({ variables, labels }: RemoteContainer): boolean {
  return [...variables, ...labels].every((key) => PLAIN_KEY.test(key));
}

/**
 * The script that creates the image of a stopped container, and deletes the unfinished one however it ends. `setsid` keeps
 * signals from a commit, which Docker would finish without its client, and so after that deletion.
 */
export function keepScript(container: RemoteContainer, method: Method): string {
  const steps = { commit: commitSteps, reload: reloadSteps, export: exportSteps }[method];
  const cleanup = `{ setsid ${cleanupScript(container)}; } >/dev/null 2>&1 || :; rm -rf "$files"`;
  return `set -e; files=; trap ${shellWord(cleanup)} EXIT; trap 'exit 1' HUP PIPE TERM
    ${steps(container)}`;
}

/** The script that gives an unfinished image its name. */
export function finishScript(container: Named): string {
  const unfinished = unfinishedImage(container);
  return `docker tag ${shellWord(unfinished)} ${shellWord(keptImage(container))} && ${removal([unfinished])}`;
}

/** The script that deletes an unfinished image. On a full disk a commit may get no name, so its label counts too. */
export function cleanupScript(container: Named): string {
  const nameless = `docker images --quiet --filter=dangling=true --filter=label=${KEPT_REPOSITORY}=${container.id}`;
  return `${removal([unfinishedImage(container)])} $(${nameless})`;
}

export function discardScript(containers: readonly Named[]): string {
  return [removal(containers.map(keptImage)), ...containers.map(cleanupScript)].join('; ');
}

function removal(images: readonly string[]): string {
  return `docker rmi --no-prune ${images.map(shellWord).join(' ')}`;
}

function commitSteps(container: RemoteContainer): string {
  const { id, variables, labels } = container;
  // Docker fills an empty command or entry point from the container, but runs `[""]` as no entry point.
  const changes = [
    ...variables.filter((key) => key !== 'PATH').map((key) => `ENV ${key}=""`),
    ...labels.map((key) => `LABEL ${key}=""`),
    'ENTRYPOINT [""]',
    'CMD ["sh"]',
    'HEALTHCHECK NONE',
  ].map((change) => shellWord(`--change=${change}`));
  return `made=$(setsid docker commit ${changes.join(' ')} ${id} ${shellWord(unfinishedImage(container))})
    docker tag "$made" ${shellWord(keptImage(container))}`;
}

/**
 * `docker load` reads no layer that it has already, so the archive needs none. Its files are in memory, because a disk
 * on which root can still write may be full for the SSH user.
 */
function reloadSteps(container: RemoteContainer): string {
  const manifest = `[{"Config":"config","RepoTags":["${keptImage(container)}"],"Layers":{{json .RootFS.Layers}}}]`;
  const label = shellWord(`--change=LABEL ${KEPT_REPOSITORY}=${container.id}`);
  return `made=$(setsid docker commit ${label} ${container.id} ${shellWord(unfinishedImage(container))})
    files=$(mktemp -d -p /dev/shm || mktemp -d)
    docker image inspect --format ${shellWord(CONFIG_FORMAT)} "$made" >"$files/config"
    docker image inspect --format ${shellWord(manifest)} "$made" >"$files/manifest.json"
    tar -C "$files" -cf - config manifest.json | docker load
    ${removal([unfinishedImage(container)])}`;
}

/** Docker imports a truncated archive too, so a failed export ends the script. */
function exportSteps(container: RemoteContainer): string {
  return `made=$({ docker export ${container.id} || kill $$; } | docker import - ${shellWord(unfinishedImage(container))})
    docker tag "$made" ${shellWord(keptImage(container))}`;
}
