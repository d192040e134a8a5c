/** Collects the facts for a plan of `spread`: from the project's directory, Compose, Docker and the agent. */
import { readdir, realpath } from 'node:fs/promises';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import type { Context } from '../context.ts';
import { DEFAULT_WAIT_MS, type Environment } from '../options.ts';
import { readContents } from './contents.ts';
import type { Docker } from './docker.ts';
import { type FileList, listFiles } from './env-file.ts';
import { type ClusterView, projectContainers } from './networks.ts';
import { OVERRIDE_FILE, OVERRIDE_MARK } from './override.ts';
import { type Assignment, localServices, type Placement, place, requireServices } from './placement.ts';
import type { Facts } from './plan.ts';
import { imageOf, keysOf } from './project.ts';
import { mountsOf, type Storage, strayContainers } from './storage.ts';
import { readUserFile, type UserFile } from './user-file.ts';

/** One run of the command. */
export interface Spread extends Pick<Facts, 'words' | 'withoutAddress'> {
  readonly context: Context;
  readonly docker: Docker;
  readonly assignments: readonly Assignment[];
  readonly thisHost: string;
  readonly isDryRun: boolean;
  /** How long to wait for a network, or for the next service's dependencies. */
  readonly waitMs: number;
}

export interface ProjectFiles extends FileList {
  readonly env: UserFile;
  readonly override: UserFile;
}

export async function readProjectFiles(directory: string, environment: Environment): Promise<ProjectFiles> {
  const env = await readUserFile(directory, '.env');
  const override = await readUserFile(directory, OVERRIDE_FILE);
  if (override.text !== null && !override.text.startsWith(OVERRIDE_MARK))
    throw TsflannelError.of(
      'file-exists',
      EXIT.conflict,
      `${override.path} was not written by tsflannel.`,
      'Rename it.',
    );
  return { env, override, ...listFiles(env.text ?? '', await readdir(directory), environment) };
}

/** The variables with which Compose loads only the user's files. */
function withoutOverride({ files, separator }: FileList): Environment {
  return { COMPOSE_FILE: files.join(separator) };
}

export async function survey(spread: Spread, files: ProjectFiles): Promise<Facts> {
  const { context, docker, words, withoutAddress } = spread;
  const placement = await readPlacement(spread, files);
  requireServices(placement, withoutAddress);
  const { data: networks } = await context.ask('networkList', {}, DEFAULT_WAIT_MS);
  const { containers, restricted } = await context.ask(
    'applications',
    { withConnections: false },
    DEFAULT_WAIT_MS,
  );
  const cluster = { networks, containers, isLearner: restricted };
  const storage = {
    imageVolumes: await readImageVolumes(spread, files, placement, cluster),
    contents: await readContents(docker, mountsOf(placement)),
  };
  const local = await readLocalContainers(docker, files, placement);
  return {
    placement,
    cluster,
    words,
    withoutAddress,
    storage,
    ...local,
    earlierOverride: files.override.text ?? '',
  };
}

async function readPlacement(spread: Spread, files: FileList): Promise<Placement> {
  const { context, docker, assignments, thisHost } = spread;
  const enabled = await docker.project(withoutOverride(files));
  // Profiles may exclude each other, or need files that only their users have.
  const whole = await docker.project({ ...withoutOverride(files), COMPOSE_PROFILES: '*' }).catch(() => null);
  if (whole === null)
    context.output.remark(
      'Compose cannot load all profiles together, so only the enabled profiles are placed.',
    );
  return place(whole ?? enabled, keysOf(enabled.services), assignments, thisHost);
}

/**
 * Reads the volumes in the images of the local services that are also on another host. A database without
 * `volumes:` keeps its data in such a volume, so a missing image is pulled first.
 */
async function readImageVolumes(
  { docker, isDryRun }: Spread,
  files: FileList,
  placement: Placement,
  cluster: ClusterView,
): Promise<Storage['imageVolumes']> {
  const containers = projectContainers(placement, cluster);
  const volumes = new Map<string, readonly string[]>();
  for (const service of localServices(placement)) {
    if (service.hosts.length === 1 && strayContainers(placement, service, containers).length === 0) continue;
    const image = imageOf(placement, service);
    if (!isDryRun && (await docker.imageVolumes(image)) === null) {
      const fetch = service.build === undefined ? ['pull', '--ignore-pull-failures'] : ['build'];
      await docker.compose([...fetch, '--', service.key], withoutOverride(files));
    }
    volumes.set(service.key, (await docker.imageVolumes(image)) ?? []);
  }
  return volumes;
}

async function readLocalContainers(
  docker: Docker,
  { files, override }: ProjectFiles,
  { name }: Placement,
): Promise<Pick<Facts, 'containers' | 'otherProjects' | 'otherFiles'>> {
  const all = await docker.containers('project');
  const ownFiles = await existingPaths([...files, override.path]);
  const otherProjects = new Set<string>();
  const otherFiles = new Set<string>();
  for (const container of all) {
    const used = await existingPaths(container.files);
    const foreign = used.filter((file) => !ownFiles.includes(file));
    if (container.project === name) for (const file of foreign) otherFiles.add(file);
    else if (used[0] === ownFiles[0]) otherProjects.add(container.project);
  }
  const containers = all.filter(({ project }) => project === name);
  return { containers, otherProjects: [...otherProjects], otherFiles: [...otherFiles] };
}

async function existingPaths(files: readonly string[]): Promise<readonly string[]> {
  const paths = await Promise.all(files.map((file) => realpath(file).catch(() => null)));
  return paths.filter((path) => path !== null);
}
