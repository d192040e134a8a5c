/**
 * `docker-opts --refresh`: copies Docker's command into the installed drop-in again. The drop-in runs this while Docker
 * starts, and systemd then uses the new command in the same start, so it must ask neither the agent nor Docker. An upgrade
 * runs it too, to convert the drop-in of an earlier release.
 */
import { changeText } from '../../api/problems/docker-start.ts';
import { EXIT, systemReason, TsflannelError } from '../../lib/errors.ts';
import type { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { dropIn, placesIn, refreshesItself } from '../../runtime/startup/drop-in.ts';
import { type InstalledDropIn, readInstalledDropIn } from '../../runtime/startup/installed-drop-in.ts';
import { dropInProblems } from '../../runtime/startup/start-problems.ts';
import { DEFAULT_DATA_DIR } from '../options.ts';
import type { ServiceManager } from '../service/service-manager.ts';

export interface Refreshed {
  readonly changed: boolean;
  readonly notes: readonly string[];
}

/** Never restarts Docker. Throws TsflannelError if the file cannot be written, or systemd does not reload. */
export async function refreshDropIn(
  unit: DockerUnit,
  services: Pick<ServiceManager, 'reload'>,
): Promise<Refreshed> {
  const installed = await readInstalledDropIn(unit);
  if (installed === null || !(await needsRewrite(unit, installed))) {
    const problems = await dropInProblems(unit, installed);
    return { changed: false, notes: problems.map(({ text, fix }) => `Warning: ${text}\n${fix}`) };
  }
  const { path, text, change } = installed;
  const command = change === null ? installed.copy : installed.original;
  await replace(unit, installed, dropIn(command, placesIn(text, DEFAULT_DATA_DIR)), services);
  const effect =
    change === null
      ? "It now follows changes of Docker's unit. Docker needs no restart."
      : changeText(change);
  return { changed: true, notes: [`Updated ${path}. ${effect}`] };
}

/** A change that an earlier release has hidden may be long forgotten, so only the user may let it take effect. */
async function needsRewrite(unit: DockerUnit, { text, isEdited, change }: InstalledDropIn): Promise<boolean> {
  if (isEdited) return false;
  if (refreshesItself(text)) return change !== null;
  // Some drop-ins of the first release ignore an IPv6 subnet.
  const addsIpv6 =
    !text.includes('FLANNEL_IPV6_SUBNET') && (await unit.variables()).has('FLANNEL_IPV6_SUBNET');
  return change === null && !addsIpv6;
}

/**
 * Changes both the file and what systemd has loaded, or neither. With only the file changed, neither the next start nor
 * `status` would see that systemd still has the old command. So this also outlasts the SIGTERM of the drop-in's time limit.
 */
async function replace(
  unit: DockerUnit,
  old: InstalledDropIn,
  text: string,
  services: Pick<ServiceManager, 'reload'>,
): Promise<void> {
  const ignore = (): void => undefined;
  process.on('SIGTERM', ignore);
  try {
    await write(unit, old.path, text);
    await services.reload().catch(async (error: unknown) => {
      await write(unit, old.path, old.text);
      throw error;
    });
  } finally {
    process.off('SIGTERM', ignore);
  }
}

async function write(unit: DockerUnit, path: string, text: string): Promise<void> {
  await unit.writeDropIn(text, path).catch((cause: unknown) => {
    const failure = `Cannot update ${path}: ${systemReason(cause)}.`;
    const fix = 'Make its directory writable, then run "tsflannel docker-opts --refresh" as root.';
    throw TsflannelError.of('not-written', EXIT.failed, failure, fix, { cause });
  });
}
