/** Finds obstacles to `uninstall` in the host's systemd units and in the installation directory. */
import { existsSync } from 'node:fs';
import { access, constants, readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { shortList } from '../../lib/errors.ts';
import type { Obstacle } from './plan.ts';

/** The timer that repeats `join`. It is the user's own unit, named as in docs/guides/unattended.md. */
const JOIN_TIMER = 'tsflannel-join.timer';
/**
 * The files that deploy/install.sh creates beside its release directories, and the pattern of those directories'
 * names.
 */
const INSTALLER_FILES = ['current', 'current.new', '.work'];
const RELEASE_NAME = /^\d.*-[0-9a-f]{12}$/;

/**
 * The obstacle of an enabled or running join timer. `systemctl` resolves with that program's output, and rejects on a
 * host without systemd.
 */
export async function joinTimerObstacles(
  systemctl: (args: readonly string[]) => Promise<string>,
): Promise<readonly Obstacle[]> {
  const state = await systemctl(['show', '--property=UnitFileState,ActiveState', JOIN_TIMER]).catch(() => '');
  if (!/=(?:enabled|active)$/m.test(state)) return [];
  return [
    {
      text: `${JOIN_TIMER} is enabled or running, and would try to join the cluster again.`,
      fix: `Run "systemctl disable --now ${JOIN_TIMER}".`,
    },
  ];
}

/** What would keep the installer from removing `releases`, which is PREFIX/lib/tsflannel. */
export async function programObstacles(releases: string): Promise<readonly Obstacle[]> {
  try {
    await access(releases, constants.W_OK);
  } catch {
    return [{ text: `The program in ${releases} is read-only.`, fix: 'Mount its file system writable.' }];
  }

  const isRelease = (name: string): boolean =>
    RELEASE_NAME.test(name) && existsSync(join(releases, name, 'RELEASE'));
  const foreign = (await readdir(releases)).filter(
    (name) => !INSTALLER_FILES.includes(name) && !isRelease(name),
  );
  if (foreign.length === 0) return [];
  return [
    {
      text: `${releases} contains files that the installer has not put there: ${shortList(foreign.sort())}.`,
      fix: 'Move them to another directory.',
    },
  ];
}
