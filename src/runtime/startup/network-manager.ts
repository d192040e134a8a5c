/**
 * Keeps NetworkManager away from docker0 while that bridge has the host's subnet. NetworkManager adopts it otherwise,
 * and removes its address at "nmcli networking off" or a suspend. The file exists only on such hosts, because elsewhere
 * docker0 is not tsflannel's. `root` replaces the file system's root in tests.
 */
import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { writeFileAtomic } from '../../lib/atomic-file.ts';
import { systemReason } from '../../lib/errors.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { runTool } from '../../linux/tools.ts';
import { DEFAULT_DEVICE } from '../names.ts';
import type { DockerUnit } from './docker-unit.ts';
import { readInstalledDropIn } from './installed-drop-in.ts';

const DIRECTORY = '/etc/NetworkManager';
export const DOCKER0_FILE: string = `${DIRECTORY}/conf.d/tsflannel-docker0.conf`;
/** Also tells the unedited file, so later releases must recognise this text. */
const DOCKER0_TEXT = `# Written by tsflannel while docker0 has the subnet of this host. Empty this file to let NetworkManager manage docker0.

[keyfile]
unmanaged-devices+=interface-name:${DEFAULT_DEVICE}
`;
const RUNNING_MARKER = 'run/systemd/units/invocation:NetworkManager.service';
/** Without `conf`, NetworkManager would also restart its DNS plugin. */
const RELOAD: readonly string[] = ['general', 'reload', 'conf'];
const RELOAD_TIMEOUT_MS = 10_000;

/** The notes are for the user. NetworkManager is no reason for a command to fail, so they include the failures. */
export interface Outcome {
  readonly changed: boolean;
  readonly notes: readonly string[];
}

const UNCHANGED: Outcome = { changed: false, notes: [] };

/** Does nothing without NetworkManager, and never overwrites the file. */
export async function unmanageDocker0(root: string): Promise<Outcome> {
  const path = join(root, DOCKER0_FILE);
  if (!existsSync(join(root, DIRECTORY)) || existsSync(path)) return UNCHANGED;
  try {
    await writeFileAtomic(path, DOCKER0_TEXT, { mode: 0o644, parentMode: 0o755 });
  } catch (error) {
    const failure = `Warning: cannot write ${DOCKER0_FILE}: ${systemReason(error)}.`;
    return { changed: false, notes: [`${failure} Add docker0 to the unmanaged-devices of NetworkManager.`] };
  }
  const written = `Wrote ${DOCKER0_FILE}, so that NetworkManager leaves docker0 alone.`;
  return { changed: true, notes: [written, ...(await reloadNetworkManager(root))] };
}

/** The same if Docker has the drop-in, which an earlier release or configuration management may have installed. */
export async function unmanageDocker0OfDropIn(unit: DockerUnit): Promise<Outcome> {
  // Refreshing the drop-in reports a unit that cannot be read.
  const installed = await readInstalledDropIn(unit).catch(() => null);
  return installed === null ? UNCHANGED : await unmanageDocker0(unit.root);
}

/** Removes the file, unless it was edited. */
export async function releaseDocker0(root: string): Promise<Outcome> {
  if ((await new HostFiles(root).text(DOCKER0_FILE)) !== DOCKER0_TEXT) return UNCHANGED;
  try {
    await rm(join(root, DOCKER0_FILE));
  } catch (error) {
    const failure = `Warning: cannot remove ${DOCKER0_FILE}: ${systemReason(error)}.`;
    return { changed: false, notes: [`${failure} Remove it yourself.`] };
  }
  return { changed: true, notes: await reloadNetworkManager(root) };
}

/** Makes a running NetworkManager read its configuration files, but not its connections. Returns a note if that fails. */
export async function reloadNetworkManager(root: string): Promise<readonly string[]> {
  if (!(await new HostFiles(root).exists(RUNNING_MARKER))) return [];
  return await runTool('nmcli', RELOAD, { timeoutMs: RELOAD_TIMEOUT_MS }).then(
    () => [],
    () => [
      'Warning: NetworkManager did not reload its configuration. Run "systemctl reload NetworkManager".',
    ],
  );
}
