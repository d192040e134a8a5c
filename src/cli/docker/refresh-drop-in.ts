/**
 * `docker-opts --refresh`: copies Docker's command into the installed drop-in again. The drop-in runs this while Docker
 * starts, and systemd then uses the new command in the same start, so it must ask neither the agent nor Docker. An upgrade
 * runs it too, to convert the drop-in of an earlier release.
 */
import { changeText } from '../../api/problems/docker-start.ts';
import { EXIT, systemReason, TsflannelError } from '../../lib/errors.ts';
import type { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { dropIn, type LeasePlaces, placesIn, refreshesItself } from '../../runtime/startup/drop-in.ts';
import { type InstalledDropIn, readInstalledDropIn } from '../../runtime/startup/installed-drop-in.ts';
import { dropInProblems } from '../../runtime/startup/start-problems.ts';
import { DEFAULT_DATA_DIR } from '../options.ts';
import type { ServiceManager } from '../service/service-manager.ts';

export interface Refreshed {
  readonly changed: boolean;
  readonly notes: readonly string[];
}

/**
 * Rewrites the drop-in if it is outdated; never restarts Docker. Throws TsflannelError if the file cannot be written,
 * or systemd does not reload. Only `service install` passes `program`: the drop-in's line that runs tsflannel must not
 * change while Docker starts.
 */
export async function refreshDropIn(
  unit: DockerUnit,
  services: Pick<ServiceManager, 'reload'>,
  program: Pick<LeasePlaces, 'commandDir'> = {},
): Promise<Refreshed> {
  const installed = await readInstalledDropIn(unit);
  if (installed === null) return { changed: false, notes: [] };
  const { path, text, change } = installed;
  const command = change === null ? installed.copy : installed.original;
  const wanted = dropIn(command, { ...placesIn(text, DEFAULT_DATA_DIR), ...program });
  if (wanted === text || !(await mayRewrite(unit, installed))) {
    const problems = await dropInProblems(unit, installed);
    return { changed: false, notes: problems.map(({ text, fix }) => `Warning: ${text}\n${fix}`) };
  }
  await replace(unit, installed, wanted, services);
  return { changed: true, notes: [`Updated ${path}. ${effectOfRewrite(installed)}`] };
}

function effectOfRewrite({ text, change }: InstalledDropIn): string {
  if (change !== null) return changeText(change);
  const gain = refreshesItself(text) ? '' : "It now follows changes of Docker's unit. ";
  return `${gain}Docker needs no restart.`;
}

/**
 * Whether the drop-in may be rewritten automatically. The drop-in of an earlier release may have overridden a
 * long-forgotten change of Docker's unit, so only the user may let that change take effect.
 */
async function mayRewrite(unit: DockerUnit, installed: InstalledDropIn): Promise<boolean> {
  const { text, isEdited, change, losesOptionsFile } = installed;
  if (isEdited || losesOptionsFile) return false;
  if (refreshesItself(text)) return true;
  // Some drop-ins of the first release ignore an IPv6 subnet.
  const addsIpv6 =
    !text.includes('FLANNEL_IPV6_SUBNET') && (await unit.variables()).has('FLANNEL_IPV6_SUBNET');
  return change === null && !addsIpv6;
}

/**
 * Replaces the drop-in and reloads systemd, or does neither. If only the file changed, neither the next start nor
 * `status` would see that systemd still has the old command. This function therefore ignores the SIGTERM that the
 * drop-in's `timeout` command sends.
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
