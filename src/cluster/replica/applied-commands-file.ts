/**
 * trail.json: a voter's list of applied commands up to its last snapshot; the log supplies the rest. Without the file the
 * voter merely cannot tell whether an old state belongs to its history, so a failure to read or write it stops nothing.
 */
import type { RaftStorage } from '../../../raft/index.ts';
import { StateFile } from '../../lib/files/state-file.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';
import { integer, list, oneOf, openObject, string } from '../../lib/text/strict-json.ts';
import { STAMPS_MAX, type Stamp } from '../state/applied-commands.ts';
import { digestOf } from '../state/inventory.ts';

export const APPLIED_COMMANDS_FILE = 'trail.json';

const BYTES_MAX = 1 << 20;
/**
 * Parses a list that is stored as its first value, and then the difference of each value from the one before
 * it.
 */
const steps = list(integer(0), STAMPS_MAX);
const schema = openObject({ format: oneOf(1), indexes: steps, times: steps, digest: string });

/** Loads and saves the list of applied commands. Neither method rejects. */
export interface AppliedCommandsStore {
  load(): Promise<readonly Stamp[]>;
  save(stamps: readonly Stamp[]): Promise<void>;
}

export function appliedCommandsFile(path: string, log: Log): AppliedCommandsStore {
  const file = new StateFile(path, { schema, bytesMax: BYTES_MAX });
  const report = reportTo(log, 'trail-not-stored', `Cannot write ${path}.`);
  let hasFailed = false;
  return {
    async load() {
      const content = await file.read().catch(() => null);
      // A corrupt value would make a healthy host seem to have another history, so a file with a wrong digest is ignored.
      if (content === null || content.digest !== digestOf([content.indexes, content.times])) return [];
      const times = sums(content.times);
      return sums(content.indexes).map((index, place) => ({ index, time: times[place] ?? 0 }));
    },
    async save(stamps) {
      const indexes = differences(stamps.map(({ index }) => index));
      const times = differences(stamps.map(({ time }) => time));
      try {
        await file.write({ format: 1, indexes, times, digest: digestOf([indexes, times]) });
        hasFailed = false;
      } catch (error) {
        if (!hasFailed) report(error);
        hasFailed = true;
      }
    },
  };
}

/** A storage that calls `save` before it writes a snapshot, after which the log no longer has the commands. */
export function beforeEachSnapshot(storage: RaftStorage, save: () => Promise<void>): RaftStorage {
  return {
    get position() {
      return storage.position;
    },
    load: () => storage.load(),
    write: (batch) => storage.write(batch),
    remember: (seen) => storage.remember(seen),
    async stageSnapshot(snapshot) {
      await save();
      await storage.stageSnapshot(snapshot);
    },
    close: () => storage.close(),
    [Symbol.asyncDispose]: () => storage.close(),
  };
}

function differences(values: readonly number[]): readonly number[] {
  return values.map((value, place) => value - (values[place - 1] ?? 0));
}

function sums(values: readonly number[]): readonly number[] {
  let sum = 0;
  return values.map((value) => {
    sum += value;
    return sum;
  });
}
