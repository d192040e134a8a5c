/** Finds what is wrong with Docker's next start, for `status` and `doctor`. */
import { problem } from '../../api/problems/catalogue.ts';
import type { CommandChange } from '../../api/problems/docker-start.ts';
import type { Problem } from '../../api/status.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import { engineCondition } from '../engine/engine-socket.ts';
import { readConfiguredBip } from './configured-bip.ts';
import { readDaemonSettings } from './daemon-settings.ts';
import type { DockerUnit } from './docker-unit.ts';
import { execStart, refreshesItself } from './drop-in.ts';
import { type InstalledDropIn, readInstalledDropIn } from './installed-drop-in.ts';
import { type DockerOptions, dockerOptions } from './options.ts';
import { settingConflicts } from './setting-conflicts.ts';

export interface DockerHost {
  readonly unit: DockerUnit;
  readonly addresses: Interfaces['addresses'];
  readonly environment: Readonly<Record<string, string | undefined>>;
}

/** The problems of Docker's settings and of the drop-in. Finds none if a file cannot be read, as without root. */
export async function readStartProblems(host: DockerHost): Promise<readonly Problem[]> {
  try {
    const dropIn = await readInstalledDropIn(host.unit);
    return [...(await conflictProblems(host, dropIn)), ...(await dropInProblems(host.unit, dropIn))];
  } catch (error) {
    if (error instanceof Error && 'syscall' in error) return [];
    throw error;
  }
}

export async function dropInProblems(
  unit: DockerUnit,
  dropIn: InstalledDropIn | null,
): Promise<readonly Problem[]> {
  if (dropIn === null) return [];
  const { path, change, override } = dropIn;
  if (override === null) return change === null ? [] : [outdated(dropIn, change)];
  const hasOwnBip = (await readConfiguredBip(unit)) !== null;
  return hasOwnBip ? [] : [problem('docker-drop-in-overridden', { path, ...override })];
}

function outdated({ path, text, isEdited }: InstalledDropIn, change: CommandChange): Problem {
  const age = refreshesItself(text) ? 'current' : 'old';
  return problem('docker-drop-in-outdated', { path, change, kind: isEdited ? 'edited' : age });
}

/** Reports the settings that conflict with docker0's subnet, also if the user has written `--bip` into the unit. */
async function conflictProblems(
  host: DockerHost,
  dropIn: InstalledDropIn | null,
): Promise<readonly Problem[]> {
  const { unit } = host;
  const isInForce = dropIn !== null && dropIn.override === null;
  const command = isInForce ? nextCommand(dropIn) : execStart(await unit.texts());
  if (command === undefined) return [];
  const settings = await readDaemonSettings(unit, command, isInForce ? await addedOptions(unit) : null);
  const conflicts = settingConflicts(settings, host.addresses);
  if (conflicts.length === 0) return [];
  const isRunning = (await engineCondition(host.environment)) === 'running';
  return [problem('docker-settings-conflict', { conflicts, isRunning })];
}

function nextCommand({ text, isEdited, copy, original }: InstalledDropIn): string {
  return refreshesItself(text) && !isEdited ? original : copy;
}

async function addedOptions(unit: DockerUnit): Promise<DockerOptions | null> {
  const variables = [...(await unit.variables())];
  const result = dockerOptions(new Map(variables.map(([name, { value }]) => [name, value])));
  return result.ok ? result.options : null;
}
