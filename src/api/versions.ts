/** Which version of tsflannel a host runs, and the order of versions. Pure. */
import { looseObject, nullable, type Parsed, string } from '../lib/text/strict-json.ts';

export const hostVersion = looseObject({
  id: string,
  name: string,
  /** The agent's version; null if it has not responded. */
  version: nullable(string),
});
export type HostVersion = Parsed<typeof hostVersion>;

const VERSION = /^(\d+\.\d+\.\d+)(?:-([\w.-]+))?(?:\+[\w.-]+)?$/;

export function isVersion(text: string | null): text is string {
  return text !== null && VERSION.test(text);
}

/**
 * Compares two versions; negative if `a` is older. 0.9.0 precedes 0.10.0, and 1.0.0-rc.1 precedes 1.0.0. A
 * `+build` does not count.
 */
export function compareVersions(a: string, b: string): number {
  const [, releaseA = '', preReleaseA] = VERSION.exec(a) ?? [];
  const [, releaseB = '', preReleaseB] = VERSION.exec(b) ?? [];
  return (
    compareNumerically(releaseA, releaseB) ||
    Number(preReleaseA === undefined) - Number(preReleaseB === undefined) ||
    compareNumerically(preReleaseA ?? '', preReleaseB ?? '')
  );
}

function compareNumerically(a: string, b: string): number {
  return a === b ? 0 : a.localeCompare(b, 'en', { numeric: true });
}
