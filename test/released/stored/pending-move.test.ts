/** The files of moves that 1.3.0 has left pending, as its program has written them, open whole and keep their meaning. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { GUARD_LINE } from '../../../src/cli/spread/move/pending.ts';
import { isUnchanged } from '../../../src/cli/spread/move/resume.ts';
import { readPendingMove } from '../../../src/services/data/move-record.ts';
import { repository } from '../../support/repository.ts';

/** Has a project's directory of placements for each phase. */
const RECORDED = join(repository, 'test/released/stored/pending-moves-1.3.0');

test.each(['copying', 'copied'])('a record in the phase %s is read with all its fields', async (phase) => {
  const move = await readPendingMove(RECORDED, phase);
  expect(move).toEqual(JSON.parse(readFileSync(join(RECORDED, phase, 'move.json'), 'utf8')));
  expect(move?.phase).toBe(phase);
  expect(move?.parts.map(({ kind }) => kind).toSorted()).toEqual(['anonymous', 'directory', 'volume']);
});

test('a complete copy is current unless the old data has changed since the stop', async () => {
  const move = await readPendingMove(RECORDED, 'copied');
  const verdicts = move?.parts.map((part) =>
    [-1, 1].map((seconds) => isUnchanged(move, part, { fingerprint: '', changedAt: move.begunAt + seconds })),
  );
  expect(verdicts).toEqual(Array.from({ length: 3 }, () => [true, false]));
});

test('the override of a half-installed move is recognised', () => {
  expect(readFileSync(join(RECORDED, 'copied/compose.spread.yaml'), 'utf8')).toContain(GUARD_LINE);
});
