/** Removes the Docker networks of named networks from a host that has left its cluster. */

import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { commandWord } from '../../../api/problems/definition.ts';
import { shortList } from '../../../lib/errors.ts';
import { readEngineInfo, readNetworks } from '../../../runtime/engine/engine.ts';
import { EngineClient, EngineError } from '../../../runtime/engine/engine-client.ts';
import { type EngineSocket, isEngineRunning } from '../../../runtime/engine/engine-socket.ts';
import { LABELS, networkDriver } from '../../../runtime/networks/network-driver.ts';
import { runtimeOf } from '../../../runtime/runtimes.ts';
import type { TeardownResult } from '../../control/local-api.ts';

/** Removes the networks that have no containers. `markerPath` is the file that exists while Docker may have any named network. */
export async function removeDockerNetworks(
  socket: EngineSocket,
  markerPath: string,
): Promise<TeardownResult> {
  if (!existsSync(markerPath)) return { removed: [], stays: [] };
  const runtime = runtimeOf(socket);
  const removed: string[] = [];
  const stays: string[] = [];
  try {
    // A connection would make systemd start a stopped Docker.
    if (!(await isEngineRunning(socket))) throw new EngineError('it is not running');
    using client = await EngineClient.connect(socket.path);
    const driver = networkDriver(client, await readEngineInfo(client));
    for (const network of await readNetworks(client, 'all')) {
      const { name, labels, containers } = network;
      if (labels[LABELS.network] === undefined) continue;
      if (containers.length > 0) {
        stays.push(
          `Kept the ${runtime.name} network ${name}, which containers still use: ` +
            `${shortList(containers)}. Remove them, then run "${runtime.cli} network rm ${commandWord(name, 'NETWORK')}".`,
        );
        continue;
      }
      await driver.remove(network);
      removed.push(`${runtime.name} network ${name}`);
    }
  } catch (error) {
    if (!(error instanceof EngineError)) throw error;
    stays.push(
      `${runtime.name} may still have named networks (${error.message}). Remove them with "${runtime.cli} network prune --filter label=${LABELS.network}".`,
    );
  }
  if (stays.length === 0) await rm(markerPath, { force: true });
  return { removed, stays };
}
