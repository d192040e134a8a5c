/**
 * Lets test files import the build in dist/ instead of the source, which saves a third of the unit tests' CPU time. Node
 * loads those modules itself, whereas Vitest would transform each, and turn every use of an import into a getter call.
 * Neither `vi.mock` nor `vi.spyOn` can replace what such a module exports or imports.
 */
import { existsSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import type { Plugin } from 'vitest/config';
import { repository } from '../repository.ts';

const DIST = join(repository, 'dist');
const IN_DIST = new RegExp(`^${DIST.replaceAll(/\W/g, '\\$&')}/`);
const RELATIVE_SOURCE = /^\..*\.ts$/;
/** What tsconfig.json excludes, because it needs the types of a browser. */
const NOT_COMPILED = /^(src\/ui\/page\/|test\/ui\/|test\/support\/browser\.ts$)/;

/** Resolves relative imports to their compiled form. The build must be current. */
export function builtModules(): Plugin {
  return {
    name: 'built-modules',
    enforce: 'pre',
    config: () => ({ test: { server: { deps: { external: [IN_DIST] } } } }),
    resolveId(path, importer) {
      if (importer === undefined || !RELATIVE_SOURCE.test(path)) return null;
      const source = relative(repository, resolve(dirname(importer), path));
      // tsc leaves the output of a deleted file in place.
      if (NOT_COMPILED.test(source) || !existsSync(join(repository, source))) return null;
      return join(DIST, source.replace(/\.ts$/, '.js'));
    },
  };
}
