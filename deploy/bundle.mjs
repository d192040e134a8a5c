// Bundles the program into dist/src/program.cjs, and writes the executable that loads it.
//
// One CommonJS file starts fastest. Node needs half a millisecond for each of some 300 modules, and an ES module that
// imports a part of Node loads all that this part can offer. Parts that the source imports on demand still run on demand.
// Packages stay outside: the native ones find their binaries there, and bundling the others saves only 10 ms.
// Stack traces have the names of the source; NODE_OPTIONS=--enable-source-maps adds its files and lines.
import { chmodSync, writeFileSync } from 'node:fs';
import { build } from 'esbuild';

const EXECUTABLE = 'dist/src/main.js';

await build({
  entryPoints: ['src/main.ts'],
  outfile: 'dist/src/program.cjs',
  bundle: true,
  format: 'cjs',
  platform: 'node',
  target: 'node20.20',
  packages: 'external',
  // The source gives import.meta.url to createRequire alone, which takes a path as well.
  define: { 'import.meta.url': '__filename' },
  sourcemap: true,
  sourcesContent: false,
  logLevel: 'warning',
});
writeFileSync(
  EXECUTABLE,
  `#!/usr/bin/env node
import { createRequire } from 'node:module';
createRequire(import.meta.url)('./program.cjs');
`,
);
chmodSync(EXECUTABLE, 0o755);
