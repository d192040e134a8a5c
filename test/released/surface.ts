/**
 * What the last release offers to the programs of its users, as data in `surface/`, and whether today's build still
 * offers it. `npm run released` makes the data anew from the build at hand: run it when a release is made. More than a
 * release had is fine; what is gone or another type breaks somebody's program.
 */
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

const isMade = process.env['TSFLANNEL_MAKE_RELEASED'] === '1';

/** Reads a file in `surface/`. Under `npm run released` it first writes `today` there, with a heading made from `what`. */
export function releasedText(name: string, today: (about: string) => string, what: string): string {
  const path = pathOf(name);
  if (isMade) {
    const commit = execFileSync('git', ['rev-parse', '--short', 'HEAD'], { encoding: 'utf8' }).trim();
    writeFileSync(path, today(`${what}, as released with ${commit}. Made by "npm run released".`));
  }
  return readFileSync(path, 'utf8');
}

/** Parses a JSON file in `surface/`; undefined under `npm run released`. */
export function releasedData(name: string): Readonly<Record<string, unknown>> | undefined {
  return isMade ? undefined : JSON.parse(readFileSync(pathOf(`${name}.json`), 'utf8'));
}

/** Lists the paths in the released file `name` that `today` lacks or has changed. */
export function lacking(name: string, what: string, today: object): readonly string[] {
  const text = releasedText(`${name}.json`, (about) => JSON.stringify({ about, ...today }), what);
  const { about: _, ...released } = JSON.parse(text);
  return missing(released, today);
}

/** Lists where `today` differs from `released`. A released null matches anything, and elements of a list may move. */
export function missing(released: unknown, today: unknown, place = ''): readonly string[] {
  if (released === null || released === today) return [];
  if (Array.isArray(released) && Array.isArray(today))
    return released.flatMap((one, i) => {
      const lacks = today.map((other) => missing(one, other, `${place}[${i}]`));
      return lacks.toSorted((a, b) => a.length - b.length)[0] ?? [`${place}[${i}]`];
    });
  if (isRecord(released) && isRecord(today))
    return Object.entries(released).flatMap(([key, value]) => missing(value, today[key], `${place}.${key}`));
  return [`${place}: ${JSON.stringify(released)}, now ${JSON.stringify(today)}`];
}

function pathOf(name: string): string {
  return fileURLToPath(new URL(`surface/${name}`, import.meta.url));
}

function isRecord(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}
