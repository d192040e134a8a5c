import { closeSync, fstatSync, openSync } from 'node:fs';
import { afterAll, expect, test } from 'vitest';
import { Output } from '../../../../src/cli/text/output.ts';
import { isJournal } from '../../../../src/lib/logging/journal.ts';
import { createLog } from '../../../../src/lib/logging/log.ts';

const fd = openSync('/dev/null', 'w');
const { dev, ino } = fstatSync(fd, { bigint: true });
const environment = { JOURNAL_STREAM: `${dev}:${ino}` };
afterAll(() => closeSync(fd));

test('only the stream that JOURNAL_STREAM names is the journal', () => {
  expect(isJournal({ fd }, environment)).toBe(true);
  expect(isJournal({}, environment)).toBe(false);
  for (const other of [undefined, '', 'yes', `${dev}:${ino + 1n}`, `${dev + 1n}:${ino}`])
    expect(isJournal({ fd }, { JOURNAL_STREAM: other }), other).toBe(false);
});

test.each(['json', 'pretty'] as const)(
  '%s lines for the journal begin with the priority of their level',
  (format) => {
    const prefixes: string[] = [];
    const log = createLog(
      { format, level: 'debug', colours: false, isJournal: true },
      { write: (line) => prefixes.push(line.slice(0, 3)) },
    );
    for (const level of ['error', 'warn', 'info', 'debug'] as const)
      log[level]('event', 'text', { level: 12 });
    expect(prefixes).toEqual(['<3>', '<4>', '<6>', '<7>']);
  },
);

test('each line of a failure is an error in the journal', async () => {
  let written = '';
  const sink = { fd, write: (text: string) => (written += text) };
  await new Output(sink, sink, environment, { json: false, stacks: false }).failure(new Error('broken'));
  expect(written).toMatch(/^(<3>.+\n+){2,}$/);
});
