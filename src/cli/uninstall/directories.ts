/**
 * Removes the directories that `down --purge` leaves: the placements directory, the directory of subnet.env, and the
 * run directory.
 */

import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { OBSERVED_FILE } from '../../dataplane/firewall/drivers/observed-file.ts';
import { entriesOf, removeIfEmpty } from '../../lib/files/directory.ts';
import { shellWord } from '../../lib/text/shell-word.ts';
import { placementsDirectory } from '../../services/data/placement-record.ts';
import { DEFAULT_RUN_DIR } from '../options.ts';
import type { Obstacle } from './plan.ts';

/** The directory that the unit creates for subnet.env. flannel uses it too. */
export const SUBNET_DIRECTORY = '/run/flannel';
const FOUND_FILE = 'found.json';

/**
 * An obstacle for each project that is spread across hosts. An empty directory does not count: a first `spread` that
 * has failed leaves one.
 */
export async function placementObstacles(root: string): Promise<readonly Obstacle[]> {
  const obstacles: Obstacle[] = [];
  for (const project of await entriesOf(placementsDirectory(root))) {
    const directory = join(placementsDirectory(root), project);
    if ((await entriesOf(directory)).length === 0) continue;
    obstacles.push({
      text: `The Compose project ${project} is spread across hosts, and its data may be on this host only.`,
      fix: `In the project's directory, run "tsflannel spread --undo" if this host has all its services, or "tsflannel spread --leave" if they have moved to other hosts. If that directory is gone, run "rm -r ${shellWord(directory)}".`,
    });
  }
  return obstacles;
}

/**
 * Removes the run directory and, if they are empty, the directories of the placements and of subnet.env. Keeps a custom
 * run directory that has files, which may belong to other programs, and returns a note that says so.
 */
export async function removeDirectories(root: string, runDir: string): Promise<readonly string[]> {
  const placements = placementsDirectory(root);
  const projects = (await entriesOf(placements)).map((project) => join(placements, project));
  for (const directory of [...projects, placements, join(root, SUBNET_DIRECTORY)])
    await removeIfEmpty(directory);

  const isDefault = runDir === DEFAULT_RUN_DIR;
  const path = isDefault ? join(root, runDir) : runDir;
  const names = await entriesOf(path);
  // Keep found.json and observed.json if `down` has kept them: they describe firewall rules that stay until the next
  // boot.
  const records = names.includes(FOUND_FILE) ? [FOUND_FILE, OBSERVED_FILE] : [];
  const spent = names.filter((name) => !records.includes(name));
  if (!isDefault && spent.length > 0)
    return [`Kept the run directory ${runDir}. Delete it if nothing else uses it.`];

  for (const name of spent) await rm(join(path, name), { recursive: true, force: true });
  await removeIfEmpty(path);
  return [];
}
