/** The real Uninstaller: removes the service as `service uninstall` does, and the program by running install.sh. */
import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { TeardownResult } from '../../agent/control/local-api.ts';
import { EXIT, messageOf, TsflannelError } from '../../lib/errors.ts';
import { packagePath } from '../../lib/program/package-path.ts';
import { LINUX } from '../../linux/system.ts';
import { runTool } from '../../linux/tools.ts';
import { isUnitEdited, PACKAGED_UNIT_FILE, removeUnit, UNIT_FILE } from '../commands/systemd-unit.ts';
import { hostFilePaths } from '../service/host-files.ts';
import { writeRestartPause } from '../service/restart-pause.ts';
import type { ServiceManager } from '../service/service-manager.ts';
import { joinTimerObstacles, programObstacles } from './host-obstacles.ts';
import { installationAt } from './installation.ts';
import type { Obstacle } from './plan.ts';
import type { Uninstaller } from './uninstaller.ts';

const SIGNALS = ['SIGHUP', 'SIGINT', 'SIGTERM'] as const;

export function hostUninstaller(): Uninstaller {
  const directory = dirname(packagePath('package.json'));
  const hasPackagedUnit = existsSync(PACKAGED_UNIT_FILE);
  const isRelease = ['RELEASE', 'install.sh'].every((name) => existsSync(join(directory, name)));
  const installation = installationAt({ directory, node: process.execPath, isRelease, hasPackagedUnit });
  return {
    installation,
    isRoot: process.geteuid?.() === 0,
    system: LINUX,
    findObstacles: async () => [
      ...(!hasPackagedUnit && (await isUnitEdited()) ? [EDITED_UNIT] : []),
      ...(await joinTimerObstacles((args) => runTool('systemctl', args))),
      ...(installation.kind === 'archive' ? await programObstacles(dirname(directory)) : []),
    ],
    removeService: (services) => (hasPackagedUnit ? leavePackagedUnit(services) : removeOwnUnit(services)),
    removeProgram: async () =>
      installation.kind === 'archive' ? await runInstaller(directory, installation.prefix) : [],
  };
}

const EDITED_UNIT: Obstacle = {
  text: `${UNIT_FILE} was edited or is masked, and your changes would be lost.`,
  fix: 'Move the file to another directory, and run "tsflannel service install" in order to restore the original.',
};

async function leavePackagedUnit(services: ServiceManager): Promise<TeardownResult> {
  await writeRestartPause(false);
  await services.reload();
  return { removed: [], stays: [UNIT_FILE, `${UNIT_FILE}.d`].filter(existsSync).map(keptFile) };
}

async function removeOwnUnit(services: ServiceManager): Promise<TeardownResult> {
  const removed = [UNIT_FILE].filter(existsSync);
  await removeUnit(services);
  const paths = [`${UNIT_FILE}.d`, ...(await hostFilePaths(packagePath('deploy/host')))];
  return { removed, stays: paths.filter(existsSync).map(keptFile) };
}

function keptFile(path: string): string {
  if (!path.includes('/firewalld/services/'))
    return `Kept ${path}, which was edited or added on this host. To remove it, run "rm -r ${path}".`;
  return (
    `Kept ${path}, because firewalld discards its configuration if a service in use is missing. To remove it, run ` +
    `"firewall-cmd --permanent --zone=ZONE --remove-service=tsflannel" for each zone, then "firewall-cmd --reload && rm ${path}".`
  );
}

/**
 * Removes the program by running install.sh. From here on this process ignores SIGHUP, SIGINT and SIGTERM, as the
 * installer does: after an interruption, no program would be left to repeat the command.
 */
async function runInstaller(release: string, prefix: string): Promise<readonly string[]> {
  for (const signal of SIGNALS) process.on(signal, () => undefined);
  try {
    await runTool('/bin/sh', [join(release, 'install.sh'), '--uninstall', '--prefix', prefix]);
    return [dirname(release)];
  } catch (cause) {
    const stderr = cause instanceof Error && 'stderr' in cause ? String(cause.stderr).trim() : '';
    const [reason] = (stderr || messageOf(cause)).split('\n');
    throw TsflannelError.of(
      'not-removed',
      EXIT.failed,
      `This host is cleaned up, but the installer did not remove the program: ${reason}`,
      'Correct this, then run "tsflannel uninstall" again.',
      { cause },
    );
  }
}
