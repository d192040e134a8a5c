import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { appliedCommandsFile } from '../../../../src/cluster/replica/applied-commands-file.ts';
import {
  AppliedCommands,
  STAMPS_KEPT,
  STAMPS_MAX,
  type Stamp,
} from '../../../../src/cluster/state/applied-commands.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const FIRST: Stamp = { index: 1, time: 0 };
/** Gaps in the indexes are entries that are no commands. */
const gaps = fc.array(fc.record({ index: fc.integer({ min: 1, max: 3 }), time: fc.nat(5_000) }), {
  maxLength: 30,
});

function historyAfter(start: Stamp, steps: readonly Stamp[]): readonly Stamp[] {
  let last = start;
  return steps.map(({ index, time }) => {
    last = { index: last.index + index, time: last.time + time };
    return last;
  });
}

test('every state of a history is an ancestor, and no state of a later fork is', async () => {
  await fc.assert(
    fc.property(gaps, gaps, gaps, (shared, ours, theirs) => {
      const common = [FIRST, ...historyAfter(FIRST, shared)];
      const fork = common.at(-1) ?? FIRST;
      // This branch was written after the other one had been lost.
      const own = [...common, ...historyAfter({ ...fork, time: fork.time + 1_000_000 }, ours)];
      const appliedCommands = new AppliedCommands(own);
      const applied = (own.at(-1) ?? FIRST).index + 1;
      for (const stamp of own) expect(appliedCommands.ancestryOf(stamp, applied)).toBe('ancestor');
      for (const stamp of historyAfter(fork, theirs))
        expect(appliedCommands.ancestryOf(stamp, applied)).toBe(
          stamp.index > applied ? 'unknown' : 'foreign',
        );
    }),
  );
});

test('a stored list is kept only up to a snapshot that it passes through', () => {
  const stored = [FIRST, { index: 2, time: 5 }, { index: 3, time: 9 }];
  const [continued, foreign] = [new AppliedCommands(stored), new AppliedCommands(stored)];
  continued.resumeAt({ index: 2, time: 5 });
  foreign.resumeAt({ index: 2, time: 6 });
  expect(continued.stamps).toEqual(stored.slice(0, 2));
  expect(foreign.ancestryOf(FIRST, 2)).toBe('unknown');
});

test('the list reaches back 20,000 commands, and its file holds all of it', async () => {
  const appliedCommands = new AppliedCommands();
  const stampAt = (index: number): Stamp => ({ index, time: index * 86_400_000 });
  const last = STAMPS_MAX + 1;
  for (let index = 1; index < last; index++) appliedCommands.add(stampAt(index));
  const file = appliedCommandsFile(join(temporaryDirectory(), 'trail.json'), recordingLog().log);
  await file.save(appliedCommands.stamps);
  expect(JSON.stringify(await file.load())).toBe(JSON.stringify(appliedCommands.stamps));
  appliedCommands.add(stampAt(last));
  expect(appliedCommands.ancestryOf(stampAt(last - STAMPS_KEPT + 1), last)).toBe('ancestor');
  expect(appliedCommands.ancestryOf(stampAt(last - STAMPS_KEPT), last)).toBe('unknown');
});

test('a file that is changed, cut off or unusable counts as missing', async () => {
  const directory = temporaryDirectory();
  const path = join(directory, 'trail.json');
  const file = appliedCommandsFile(path, recordingLog().log);
  await file.save([FIRST, { index: 2, time: 77 }]);
  const text = readFileSync(path, 'utf8');
  for (const damaged of [text.replace(',77]', ',78]'), text.slice(0, 30), '']) {
    writeFileSync(path, damaged);
    expect(await file.load()).toEqual([]);
  }
  mkdirSync(join(directory, 'folder'));
  const unusable = appliedCommandsFile(join(directory, 'folder'), recordingLog().log);
  await unusable.save([FIRST]);
  expect(await unusable.load()).toEqual([]);
});
