/** Compares what `status` prints with a text file in this folder. */
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'vitest';
import { eventually } from '../../support/eventually.ts';
import { repository } from '../../support/repository.ts';

const WORDS_MAX = 80;
const SLOW_MS = 180_000;
/** A report grows for some seconds after a fault, and no event marks the end of that. */
const SETTLED_MS = 6_000;

type Read = () => Promise<string>;

/** Waits until `read` returns the situation's recorded text, apart from values that differ in every run. */
export async function recordedText(situation: string, cause: RegExp, read: Read): Promise<string> {
  const file = join(repository, 'test/docker/status-texts', `${situation}.txt`);
  if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(file, await settledText(cause, read));

  const recorded = readFileSync(file, 'utf8');
  expect(steady(recorded)).toMatch(cause);
  expect(proseWords(recorded).length).toBeLessThanOrEqual(WORDS_MAX);

  const readRecorded = async (): Promise<string> => {
    const text = await read();
    expect(steady(text)).toBe(steady(recorded));
    return text;
  };
  return await eventually(`the text of ${situation}.txt`, readRecorded, SLOW_MS);
}

async function settledText(cause: RegExp, read: Read): Promise<string> {
  let last = '';
  let changedAtMs = 0;

  const readSettled = async (): Promise<string | undefined> => {
    const text = await read();
    if (steady(text) !== last) changedAtMs = performance.now();
    last = steady(text);
    expect(last).toMatch(cause);
    return performance.now() - changedAtMs >= SETTLED_MS ? text : undefined;
  };
  return await eventually('a text that no longer changes', readSettled, SLOW_MS);
}

/** The words of a text without ids, the version, Raft's state, the shortcut's state and measurements. */
function steady(text: string): string {
  return text
    .replace(/^(cluster|host|raft|routes|tcp) {2}.*(\n {9,}.*)*/gm, '$1')
    .replace(/(?<=^host-\w {2}(\S+ +){3}).*/gm, '')
    .replace(/\s+/g, ' ')
    .replace(/br-[\da-f]{12}/g, 'BRIDGE')
    .replace(/older than host-\w/, 'older than the leader')
    .replace(/\b[\d.]+ (ms|s|min|h)\b/g, 'TIME');
}

/** The words beside the tables, the commands to paste and the exit code. */
function proseWords(text: string): readonly string[] {
  const prose = text
    .split('\n\n')
    .filter((paragraph) => /^([!?]|tsflannel:) /.test(paragraph))
    .flatMap((paragraph) => paragraph.split('\n'))
    .filter((line) => !firstCommands(text).includes(line.trim()) && !line.startsWith('[exit code'));
  return prose.join(' ').match(/\S*\w\S*/g) ?? [];
}

/** The first group of commands that stand on lines of their own. A reader takes it for the step. */
export function firstCommands(text: string): readonly string[] {
  const [, lines = ''] = /:\n(( {2,})\S.*\n(?:\2\S.*\n)*)/.exec(text) ?? [];
  return lines.split('\n').flatMap((line) => line.trim() || []);
}
