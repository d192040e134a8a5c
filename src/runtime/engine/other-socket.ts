/** Tells a Docker that listens elsewhere from a stopped one, by the settings of the running dockerd. Connects to nothing. */
import { realpath } from 'node:fs/promises';
import { join } from 'node:path';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { runTool } from '../../linux/tools.ts';
import { optionValues, readDaemonArguments } from '../startup/daemon-arguments.ts';
import { parseKeys } from '../startup/daemon-settings.ts';
import { valuesOf } from '../startup/setting-values.ts';
import { daemonJsonPath } from '../startup/snap.ts';
import { DEFAULT_SOCKET, type EngineSocket } from './engine-socket.ts';

const HOSTS_MAX = 16;
const SYSTEMCTL_TIMEOUT_MS = 5_000;

/**
 * Reports a dockerd that listens on another socket. Call it when nothing responds at `expected`. Finds nothing if no
 * dockerd runs in this network namespace, or if dockerd is configured for `expected` and may still be starting. Reads
 * the name of every process.
 */
export async function otherSocketProblems(expected: EngineSocket, root = '/'): Promise<readonly Problem[]> {
  if (expected.runtime === 'Podman') return [];
  const listeners = await readListeners(root);
  if (listeners.length === 0) return [];

  const paths = listeners.filter((listener) => listener.startsWith('/'));
  const resolve = (path: string): Promise<string> => realpath(join(root, path)).catch(() => path);
  if ((await Promise.all(paths.map(resolve))).includes(await resolve(expected.path))) return [];
  return [problem('docker-on-other-socket', { expected: expected.path, found: paths[0] ?? null })];
}

/** The paths of dockerd's unix sockets, and its other addresses. None if they are unknown. */
async function readListeners(root: string): Promise<readonly string[]> {
  const words = await readDaemonArguments(new HostFiles(root));
  // A process that has exited has an empty command line.
  if (!words[0]) return [];

  const configFile = optionValues(words, '--config-file').at(-1);
  const file = configFile === undefined ? daemonJsonPath(root) : join(root, configFile);
  const keys = parseKeys((await new HostFiles().text(file)) ?? '');
  const hosts = valuesOf({ words, file, keys, major: null }, 'hosts').slice(0, HOSTS_MAX);
  if (hosts.length === 0) return [DEFAULT_SOCKET];

  const listeners = await Promise.all(hosts.map(({ value }) => listenersOf(value)));
  if (listeners.some((found) => found.length === 0)) return [];
  return listeners.flat().map((listener) => listener.replace(/^\/var\/run\//, '/run/'));
}

async function listenersOf(host: string): Promise<readonly string[]> {
  if (!host.startsWith('fd://')) return [host.replace(/^unix:\/\//, '') || DEFAULT_SOCKET];

  const query = ['show', '--property=Listen', 'docker.socket'];
  const unit = await runTool('systemctl', query, { timeoutMs: SYSTEMCTL_TIMEOUT_MS }).catch(() => '');
  return unit.match(/(?<=^Listen\w*=)\S+/gm) ?? [];
}
