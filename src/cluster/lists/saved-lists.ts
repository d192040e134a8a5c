/**
 * Keeps the received lists that the log may lack for the next agent, so that it never returns to a list that is older than
 * this host has confirmed. `received-lists.json` in the run directory is written before each confirmation, because the
 * disk may take no writes. The file of that name in the data directory follows soon after, for the next boot.
 */
import { renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { MEMBERS_MAX, STATE_BYTES_MAX } from '../../config/limits.ts';
import { Worker } from '../../lib/async/worker.ts';
import { cached } from '../../lib/collections/immutable.ts';
import { messageOf } from '../../lib/errors.ts';
import { encodeFile, StateFile, type StateFormat } from '../../lib/files/state-file.ts';
import type { Log } from '../../lib/logging/log.ts';
import { array, integer, list, nullable, openObject, string } from '../../lib/text/strict-json.ts';
import { LIST_VERSION } from '../rpc/list-protocol.ts';
import { applyChanges, changesBetween, EMPTY_LIST, listChanges } from '../state/containers/host-list.ts';
import { nodeId } from '../state/members/node-id.ts';
import type { ListStore, SavedList } from './received-lists.ts';

export const RECEIVED_LISTS_FILE = 'received-lists.json';
/** How long the log gets to store a list, before the disk is written. */
const DISK_MS = 500;

const encodeList = cached((each: SavedList['list']) => JSON.stringify(changesBetween(EMPTY_LIST, each)));

export const RECEIVED_LISTS_FORMAT: StateFormat<{
  readonly bootId: string;
  readonly lists: readonly SavedList[];
}> = {
  schema: openObject({
    bootId: string,
    lists: list(
      openObject({
        host: nodeId,
        ...LIST_VERSION,
        settledAt: nullable(integer(0)),
        list: (value) => applyChanges(EMPTY_LIST, listChanges(value)),
        outdated: array(array(string)),
        logIndex: integer(0),
        savedAt: integer(0),
      }),
      MEMBERS_MAX,
    ),
  }),
  // Each list is encoded once, because most stay the same from one write to the next.
  stringify: ({ bootId, lists }) => {
    const texts = lists.map(
      ({ list, ...rest }) => `{"list":${encodeList(list)},${JSON.stringify(rest).slice(1)}`,
    );
    return `{"bootId":${JSON.stringify(bootId)},"lists":[${texts.join()}]}`;
  },
  bytesMax: 2 * STATE_BYTES_MAX,
};

export interface SavedListsOptions {
  readonly runDir: string;
  readonly dataDir: string;
  readonly bootId: string;
  readonly log: Pick<Log, 'warn'>;
}

/** Reads the last agent's lists: from the run directory, or after a boot from the disk. A damaged file counts as missing. */
export async function openSavedLists(options: SavedListsOptions): Promise<ListStore & AsyncDisposable> {
  const { runDir, dataDir, bootId, log } = options;
  const inRun = new StateFile(join(runDir, RECEIVED_LISTS_FILE), RECEIVED_LISTS_FORMAT);
  const onDisk = new StateFile(join(dataDir, RECEIVED_LISTS_FILE), RECEIVED_LISTS_FORMAT);
  const ofLastBoot = await onDisk.read().catch(() => null);
  const earlier = (await inRun.readOfBoot(bootId).catch(() => null)) ?? ofLastBoot;
  const onError = (error: unknown): void =>
    log.warn('confirmations-not-saved', `Cannot write ${RECEIVED_LISTS_FILE}: ${messageOf(error)}`);
  let unlogged: (() => readonly SavedList[]) | undefined;
  let hasFailed = false;
  const saver = new Worker({
    run: async () => {
      const lists = unlogged?.();
      if (lists !== undefined) await onDisk.update(lists.length === 0 ? null : { bootId, lists });
    },
    retryMs: 10_000,
    onError,
  });
  return {
    earlier: earlier?.lists ?? [],
    save(lists: readonly SavedList[], isLogged: (saved: SavedList) => boolean): void {
      unlogged = () => lists.filter((each) => !isLogged(each));
      saver.wake(DISK_MS);
      try {
        writeFileSync(`${inRun.path}.new`, encodeFile(RECEIVED_LISTS_FORMAT, { bootId, lists }), {
          mode: 0o600,
        });
        renameSync(`${inRun.path}.new`, inRun.path);
        hasFailed = false;
      } catch (error) {
        if (!hasFailed) onError(error);
        hasFailed = true;
      }
    },
    async [Symbol.asyncDispose](): Promise<void> {
      await saver.finish();
      await saver.close();
    },
  };
}
