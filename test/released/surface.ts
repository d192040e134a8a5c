/**
 * What each release offers to the programs of its users, as data in `releases/`, and whether today's build still offers
 * it. More than a release had is fine; what is gone or has another type breaks somebody's program.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { RELEASES, releasePath } from '../support/releases/releases.ts';

/** The release that `npm run released` is recording from this build; undefined in an ordinary run. */
export const RECORDED: string | undefined = process.env['TSFLANNEL_RECORD_RELEASE'];

/** Reads a file of a release. While that release is recorded, it first writes `today`, with a heading made from `what`. */
export function releasedText(
  release: string,
  name: string,
  today: (about: string) => string,
  what: string,
): string {
  const path = releasePath(release, name);
  if (release === RECORDED)
    writeFileSync(path, today(`${what}, as released with ${release}. Made by "npm run released".`));
  return readFileSync(path, 'utf8');
}

/** Parses the JSON file `name` of every release that has been recorded. */
export function releasedData(name: string): readonly Readonly<Record<string, unknown>>[] {
  return RELEASES.filter((release) => release !== RECORDED).map((release) =>
    JSON.parse(readFileSync(releasePath(release, `${name}.json`), 'utf8')),
  );
}

/** Lists the paths in the file `name` of a release that `today` lacks or has changed. */
export function lacking(release: string, name: string, what: string, today: object): readonly string[] {
  const text = releasedText(release, `${name}.json`, (about) => JSON.stringify({ about, ...today }), what);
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

function isRecord(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}
