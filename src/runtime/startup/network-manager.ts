/**
 * The files that keep NetworkManager away from tsflannel's devices, and from docker0 while that bridge has the host's
 * subnet. NetworkManager adopts them otherwise, and removes their addresses at "nmcli networking off" or a suspend.
 *
 * Each file has a `[device]` section of its own. Adding to `unmanaged-devices` instead would take down a
 * device with an active profile, and disable a list that has only exceptions. `root` is `/` except in tests.
 */
import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { systemReason } from '../../lib/errors.ts';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { packagePath } from '../../lib/program/package-path.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { deviceList } from '../../linux/network-manager/devices.ts';
import { releaseAndReload } from '../../linux/network-manager/reload.ts';
import { isFormerNetworkManagerFile } from '../../migrate/network-manager.ts';
import { DEFAULT_DEVICE } from '../names.ts';
import type { DockerUnit } from './docker-unit.ts';
import { readInstalledDropIn } from './installed-drop-in.ts';

const DIRECTORY = '/etc/NetworkManager';
const INSTALLED_FILE = '/usr/lib/NetworkManager/conf.d/tsflannel.conf';
/** A copy of INSTALLED_FILE, written by "doctor --fix" or where /usr is read-only. It overrides INSTALLED_FILE. */
const DEVICES_FILE: string = `${DIRECTORY}/conf.d/tsflannel.conf`;
export const DOCKER0_FILE: string = `${DIRECTORY}/conf.d/tsflannel-docker0.conf`;
/**
 * The text of DOCKER0_FILE. It also identifies an unedited file, so later releases and deploy/debian/postrm must
 * recognise it.
 */
const DOCKER0_TEXT = `# Written by tsflannel while docker0 has the subnet of this host. Empty this file to let NetworkManager manage docker0.

[device-tsflannel-docker0]
match-device=interface-name:${DEFAULT_DEVICE}
managed=0
`;

/**
 * The result of an update, with notes for the user. Failures become notes too, because a problem with NetworkManager
 * must not fail the command.
 */
export interface Outcome {
  readonly changed: boolean;
  readonly notes: readonly string[];
}

export interface Update {
  /** The file to write if the host lacks it. */
  readonly adds?: 'docker0' | 'devices' | undefined;
  /** Whether to put the files into effect even if this update changes none. */
  readonly reloads?: boolean;
}

const UNCHANGED: Outcome = { changed: false, notes: [] };

/**
 * Writes the file that `adds` names, converts the files of earlier releases, and reloads NetworkManager after a change.
 * Does nothing without NetworkManager, and overwrites no edited file.
 */
export async function updateNetworkManager(root: string, { adds, reloads }: Update): Promise<Outcome> {
  if (!existsSync(join(root, DIRECTORY))) return UNCHANGED;

  const installed = await new HostFiles(root).text(INSTALLED_FILE);
  const shipped = await new HostFiles(packagePath('deploy/host')).text(INSTALLED_FILE);
  const isInstalled = installed === shipped;
  const outcomes = [
    shipped === null
      ? UNCHANGED
      : await updateFile(root, DEVICES_FILE, shipped, adds === 'devices' && !isInstalled),
    await updateFile(root, DOCKER0_FILE, DOCKER0_TEXT, adds === 'docker0'),
  ];

  const changed = outcomes.some((outcome) => outcome.changed);
  const notes = outcomes.flatMap((outcome) => outcome.notes);
  if (changed || reloads) notes.push(...(await releaseAndReload(root, await excludedDevices(root))));
  return { changed, notes };
}

export function unmanageDocker0(root: string): Promise<Outcome> {
  return updateNetworkManager(root, { adds: 'docker0' });
}

/**
 * Updates NetworkManager's files. Adds the file for docker0 if Docker has the drop-in, which an earlier release or
 * configuration management may have installed.
 */
export async function refreshNetworkManager(
  unit: DockerUnit,
  update: Pick<Update, 'reloads'> = {},
): Promise<Outcome> {
  // An unreadable unit is ignored here, because refreshing the drop-in reports it.
  const dropIn = await readInstalledDropIn(unit).catch(() => null);
  return await updateNetworkManager(unit.root, { ...update, adds: dropIn === null ? undefined : 'docker0' });
}

/**
 * Removes the file for docker0, unless it was edited. The bridge stays unmanaged until the next boot, because
 * NetworkManager might apply a saved profile to it while containers run.
 */
export async function releaseDocker0(root: string): Promise<Outcome> {
  const found = await new HostFiles(root).text(DOCKER0_FILE);
  if (found !== DOCKER0_TEXT && !isFormerNetworkManagerFile(found)) return UNCHANGED;

  try {
    await rm(join(root, DOCKER0_FILE));
    return { changed: true, notes: [] };
  } catch (error) {
    const failure = `Warning: cannot remove ${DOCKER0_FILE}: ${systemReason(error)}.`;
    return { changed: false, notes: [`${failure} Remove it yourself.`] };
  }
}

async function updateFile(root: string, path: string, text: string, isWanted: boolean): Promise<Outcome> {
  const files = new HostFiles(root);
  const isDue = (await files.exists(path)) ? isFormerNetworkManagerFile(await files.text(path)) : isWanted;
  if (!isDue) return UNCHANGED;

  try {
    await writeFileAtomic(join(root, path), text, { mode: 0o644, parentMode: 0o755 });
  } catch (error) {
    const failure = `Warning: cannot write ${path}: ${systemReason(error)}.`;
    return { changed: false, notes: [`${failure} See docs/reference/host.md#networkmanager.`] };
  }

  const devices = path === DOCKER0_FILE ? DEFAULT_DEVICE : "tsflannel's devices";
  return { changed: true, notes: [`Wrote ${path}, so that NetworkManager leaves ${devices} alone.`] };
}

/** The device lists of the files that are in force. A file that the administrator has emptied excludes nothing. */
async function excludedDevices(root: string): Promise<readonly string[]> {
  const files = new HostFiles(root);
  const texts = [
    (await files.text(DEVICES_FILE)) ?? (await files.text(INSTALLED_FILE)),
    await files.text(DOCKER0_FILE),
  ];
  return texts.flatMap((text) => {
    const [section = ''] = /^\[device-tsflannel.*\nmatch-device=.*\nmanaged=0$/m.exec(text ?? '') ?? [];
    return deviceList(section, 'match-device');
  });
}
