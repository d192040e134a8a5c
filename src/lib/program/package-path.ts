/** Finds the files that are shipped with the program. */
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';

/** The absolute path of a file of this package, such as `deploy/tsflannel.service`. */
export function packagePath(path: string): string {
  return join(dirname(createRequire(import.meta.url).resolve('tsflannel/package.json')), path);
}
