/** Compares the output that the manual shows with what a command has printed. */
import { expect } from 'vitest';

/** What differs between two runs of the same steps, and the name that stands for it in a comparison. */
const VARYING: readonly (readonly [RegExp, string])[] = [
  [/(?<![\d.])\d+\.\d+\.\d+(?!\.?\d)(?:-[a-z]+(?:\.\d+)?)?/g, '<version>'],
  [/\b(?:[\da-f]{8}|[\da-f]{10}|[\da-f]{32})\b/g, '<id>'],
  [/\b\d+(?:\.\d+)?\s+(?:ms|s|min|h)\b/g, '<time>'],
  [/\bterm \d+, \d+\/\d+ applied/g, '<Raft position>'],
  [/(?<=ago +)\d+$/gm, '<Raft position>'],
  [/\b\d+\s+%/g, '<lost probes>'],
  [/\bneighbour\s+\w+\s+[\da-f:]{17}/g, '<neighbour>'],
  // A new namespace inherits this setting from the machine.
  [/\brp_filter\s+\w+/g, '<rp_filter>'],
];

/** Stands for a part of a line or, alone on its line, for any number of lines. */
const OMITTED = '…';

/** Fails unless the whole output is as shown. Spacing is ignored, because columns and line breaks move with what varies. */
export function expectSample(output: string, shown: string): void {
  const lines = masked(shown)
    .trim()
    .split(/\s*\n\s*/);
  const pattern = new RegExp(`^${lines.map(linePattern).join('')}$`);
  const isAsShown = pattern.test(`${masked(output).trim()}\n`);
  expect(isAsShown, `The manual shows:\n${shown}\nThe command printed:\n${output}\n`).toBe(true);
}

function masked(text: string): string {
  return VARYING.reduce((result, [pattern, name]) => result.replaceAll(pattern, name), text);
}

function linePattern(line: string): string {
  if (line === OMITTED) return '(?:.*\\n)*';
  const literal = line.replaceAll(/[.*+?^$()[\]{}|\\]/g, '\\$&');
  return `${literal} `.replaceAll(/ +/g, '\\s+').replaceAll(OMITTED, '.+');
}
