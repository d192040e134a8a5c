/** Resolves and checks the destinations of a move: the volumes and directories on this host that receive the data. */
import { lstat, readFile, realpath, statfs } from 'node:fs/promises';
import { basename, dirname, isAbsolute, join } from 'node:path';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { isAnonymousSource } from '../../../services/data/placement-record.ts';
import { byteSize } from '../../text/format.ts';
import type { ComposeContainer, Docker } from '../docker.ts';
import type { Conflict } from '../placement.ts';
import { hasGnuTar } from './extract.ts';
import { type Pair, refusal } from './mounts.ts';
import type { Part } from './record.ts';
import { hostPath, isWithin, MANUAL_WAY, userConflict } from './uses.ts';

/** What the destinations' checks need to know of this host. */
export interface Site {
  readonly docker: Docker;
  /** The real paths of the project's directory and of its Compose files. */
  readonly directory: string;
  readonly ownFiles: readonly string[];
  readonly volumesDirectory: string;
  readonly remapsUsers: boolean;
}

export async function readSite(
  docker: Docker,
  directory: string,
  ownFiles: readonly string[],
): Promise<Site> {
  const { DockerRootDir, SecurityOptions } = await docker.engine();
  return {
    docker,
    directory: await realpath(directory),
    ownFiles,
    volumesDirectory: await realPathOf(join(DockerRootDir, 'volumes')),
    remapsUsers: SecurityOptions?.some((option) => /^name=(userns|rootless)/.test(option)) ?? false,
  };
}

/** Resolves the links in the part of a path that exists. */
async function realPathOf(path: string): Promise<string> {
  return await realpath(path).catch(async () => join(await realPathOf(dirname(path)), basename(path)));
}

/**
 * Builds one part for each volume or directory to copy. `stamp` makes the names of the staging and backup locations
 * unique to this attempt.
 */
export async function partsOf(
  project: string,
  pairs: readonly Pair[],
  stamp: string,
): Promise<readonly Part[]> {
  const parts: Part[] = [];
  for (const [origin, sharing] of groupBy(pairs, ({ from }) => from.source)) {
    // Prefers a named destination: with `volumes_from`, what looks like an image's anonymous volume is another service's
    // volume.
    const { service, to } = sharing.find((pair) => !isAnonymousSource(pair.to.source)) ?? sharing[0];
    const sources = sharing.map((pair) => pair.to.source);
    const common = { service: service.key, target: to.target, origin, sources, bytes: null };
    if (isAbsolute(to.source)) {
      const destination = await realPathOf(to.source);
      const staging = join(dirname(destination), `.${basename(destination)}.moving-${stamp}`);
      parts.push({
        ...common,
        kind: 'directory',
        destination,
        staging,
        keptAs: `${destination}.before-${stamp}`,
      });
    } else {
      const kind = isAnonymousSource(to.source) ? 'anonymous' : 'volume';
      const staging = `tsflannel-moving-${project}-${stamp}-${parts.length + 1}`;
      parts.push({
        ...common,
        kind,
        destination: to.source,
        staging,
        keptAs: `${to.source}_before-${stamp}`,
      });
    }
  }
  return parts;
}

/** The directory that a part's copy replaces. An anonymous volume has no such directory until its container is created. */
function pathOf({ volumesDirectory }: Site, { kind, destination }: Part): string {
  return kind === 'directory' ? destination : join(volumesDirectory, destination, '_data');
}

/** Checks that each part's copy can take the place of its destination. The containers in `ignored` will be gone by then. */
export async function destinationConflicts(
  site: Site,
  parts: readonly Part[],
  ignored: readonly string[],
): Promise<readonly Conflict[]> {
  if (parts.length === 0) return [];
  const conflicts: Conflict[] = [];
  if (!(await hasGnuTar()))
    conflicts.push({ text: 'This host lacks GNU tar.', fix: 'Install the package tar.' });
  if (site.remapsUsers)
    conflicts.push({
      text: "This host's Docker remaps users, so the copied files would have the wrong owners.",
      fix: `Instead, ${MANUAL_WAY}.`,
    });
  const mountPoints = await readMountPoints();
  for (const part of parts) {
    const reason = await obstacleOf(site, part, parts, mountPoints);
    if (reason !== undefined) conflicts.push(refusal(part.service, part.destination, reason));
  }
  const containers = (await site.docker.allContainers()).filter(({ name }) => !ignored.includes(name));
  return [...conflicts, ...(await userConflicts(site, parts, containers))];
}

async function obstacleOf(
  site: Site,
  part: Part,
  parts: readonly Part[],
  mountPoints: readonly string[],
): Promise<string | undefined> {
  const path = pathOf(site, part);
  if (part.kind === 'directory') {
    if (path === site.directory) return "it is the project's directory itself";
    if (!isWithin(path, site.directory)) return "it is outside the project's directory";
    if (site.ownFiles.some((file) => isWithin(file, path))) return 'it holds a Compose file of the project';
    const inner = parts.find((other) => other !== part && isWithin(other.destination, path));
    if (inner !== undefined) return `${inner.destination} is nested in it`;
  }
  const top = part.kind === 'directory' ? path : dirname(path);
  const mountPoint = mountPoints.find((each) => isWithin(each, top));
  if (mountPoint !== undefined) return `${mountPoint} is a mount point`;
  const found = await lstat(path).catch(() => null);
  if (found?.isSymbolicLink()) return `${path} is a symbolic link`;
  return found === null || found.isDirectory() ? undefined : 'it is a single file';
}

async function readMountPoints(): Promise<readonly string[]> {
  const lines = (await readFile('/proc/self/mountinfo', 'utf8')).trim().split('\n');
  const unescaped = (_: string, octal: string): string => String.fromCharCode(Number.parseInt(octal, 8));
  return lines.map((line) => (line.split(' ')[4] ?? '').replace(/\\([0-7]{3})/g, unescaped));
}

/** Returns a conflict for each destination that is mounted by any of this host's `containers`. */
export async function userConflicts(
  site: Site,
  parts: readonly Part[],
  containers: readonly ComposeContainer[],
): Promise<readonly Conflict[]> {
  const mounts = containers.flatMap(({ name, mounts: own }) => own.map(({ source }) => ({ name, source })));
  const volumes = await site.docker.volumes(mounts.map(({ source }) => source));
  const uses = await Promise.all(
    mounts.map(async ({ name, source }) => ({
      container: name,
      path: await realPathOf(hostPath(source, volumes)),
    })),
  );
  return parts.flatMap((part) => userConflict(part.destination, pathOf(site, part), uses));
}

/** Checks the free space of each file system. The staging directories of an `earlier` attempt will be deleted first. */
export async function spaceConflicts(
  site: Site,
  parts: readonly Part[],
  earlier: readonly Part[],
): Promise<readonly Conflict[]> {
  const needs = await Promise.all(
    parts.map(async (part) => {
      const freed = earlier.find(({ origin }) => origin === part.origin)?.bytes ?? 0;
      return { ...(await existingParent(pathOf(site, part))), bytes: (part.bytes ?? 0) - freed };
    }),
  );
  const conflicts: Conflict[] = [];
  for (const sharing of groupBy(needs, ({ device }) => device).values()) {
    const [{ path }] = sharing;
    const needed = sharing.reduce((sum, { bytes }) => sum + bytes, 0);
    const { bavail, bsize } = await statfs(path);
    if (needed > bavail * bsize)
      conflicts.push({
        text: `The copy needs ${byteSize(needed)} in ${path}, which has ${byteSize(bavail * bsize)} free.`,
        fix: 'Free some space there.',
      });
  }
  return conflicts;
}

async function existingParent(child: string): Promise<{ readonly path: string; readonly device: number }> {
  const path = dirname(child);
  const found = await lstat(path).catch(() => null);
  return found === null ? await existingParent(path) : { path, device: found.dev };
}
