/**
 * The version of this program from its package.json, which is found by the package's name, so that sources and builds
 * both work.
 */
import { createRequire } from 'node:module';
import { dirname } from 'node:path';

/** The directory that has the program's package.json. */
export function programDirectory(): string {
  return dirname(createRequire(import.meta.url).resolve('tsflannel/package.json'));
}

export function programVersion(): string {
  const manifest: unknown = createRequire(import.meta.url)('tsflannel/package.json');
  if (typeof manifest === 'object' && manifest !== null && 'version' in manifest) {
    if (typeof manifest.version === 'string') return manifest.version;
  }
  throw new TypeError("tsflannel's package.json has no version");
}
