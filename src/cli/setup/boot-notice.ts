/** Says when nothing starts a background agent at boot, and how to change that. */
import { existsSync } from 'node:fs';
import { stat } from 'node:fs/promises';
import { join } from 'node:path';
import type { Directories } from '../../agent/control/local-api.ts';
import { CLUSTER_FILE } from '../../cluster/cluster-file.ts';
import { shellWord } from '../../lib/text/shell-word.ts';
import type { Context } from '../context.ts';
import { DEFAULT_DATA_DIR, DEFAULT_RUN_DIR } from '../options.ts';
import { agentPid } from '../start/run-directory.ts';

const NO_SERVICE =
  'The agent will not start after a reboot. To change that, run "tsflannel service install".';
const BYPASSED =
  'Nothing starts this agent at boot, because tsflannel.service uses only the default --data-dir and --run-dir.';

/**
 * The state of the service's data directory. `same`: it is this agent's data directory. `free`: this agent's directory
 * can be bind-mounted over it. `taken`: such a mount would hide data.
 */
export type ServiceDirectory = 'same' | 'free' | 'taken';

/**
 * The notice that nothing starts the agent at boot; null if none is needed. `started` is false for an agent that was
 * already running, which a unit of the user's may have started.
 */
export async function bootNotice(
  { services, directories }: Context,
  started: boolean,
): Promise<string | null> {
  const { dataDir, runDir } = directories;
  if (!(await services.hasUnit())) return dataDir === DEFAULT_DATA_DIR ? NO_SERVICE : null;
  if (!started || (dataDir === DEFAULT_DATA_DIR && runDir === DEFAULT_RUN_DIR)) return null;

  const directory = await readServiceDirectory(dataDir);
  if (directory === 'same' && (await services.isEnabled())) return null;
  return bypassText(directories, directory, await agentPid(runDir));
}

async function readServiceDirectory(dataDir: string): Promise<ServiceDirectory> {
  const [own, usual] = await Promise.all(
    [dataDir, DEFAULT_DATA_DIR].map((path) => stat(path).catch(() => null)),
  );
  if (own && usual && own.dev === usual.dev && own.ino === usual.ino) return 'same';
  const wouldHideData =
    existsSync(join(DEFAULT_DATA_DIR, CLUSTER_FILE)) || dataDir.startsWith(`${DEFAULT_DATA_DIR}/`);
  return wouldHideData ? 'taken' : 'free';
}

/**
 * The advice for an agent with other directories than the service's. It suggests a bind mount, which leaves the data
 * where it is, and lets all commands and upgrades find it without an option. Pure.
 */
export function bypassText(
  { dataDir, runDir }: Directories,
  directory: ServiceDirectory,
  pid: number | null,
): string {
  if (directory === 'taken')
    return `${BYPASSED}\nRun this at each boot:\n\n  tsflannel agent --detach --data-dir ${shellWord(dataDir)} --run-dir ${shellWord(runDir)}`;

  const source = dataDir.replaceAll('\\', '\\134').replaceAll(' ', '\\040');
  const entry = `${source} ${DEFAULT_DATA_DIR} none bind,nofail 0 0`;
  // The leading line break is for an fstab that does not end with one.
  const mount = [
    `printf '\\n%s\\n' ${shellWord(entry)} >>/etc/fstab`,
    `systemctl daemon-reload && mkdir -p ${DEFAULT_DATA_DIR} && mount ${DEFAULT_DATA_DIR}`,
  ];
  const start = `${pid === null ? '' : `kill ${pid} && `}systemctl enable --now tsflannel`;
  const lines = [...(directory === 'free' ? mount : []), start].map((line) => `  ${line}`);
  return `${BYPASSED}\nHand it over to the service, and leave those options out from then on:\n\n${lines.join('\n')}`;
}
