// Bundles the program into dist/src/program.cjs, its most frequent commands into dist/src/quick, and builds the
// executable that loads them (src/loader.ts).
//
// One CommonJS file starts fastest: Node needs half a millisecond for each of some 400 modules, and one file has one
// compile cache. The code that looks for native binaries stays outside. Parts that the source imports on demand still
// run on demand. Stack traces have the names of the source; NODE_OPTIONS=--enable-source-maps adds its files and lines.
import { chmodSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { build } from 'esbuild';
import { PAGE_PACKAGES } from './page-packages.mjs';

const EXECUTABLE = 'dist/src/main.js';
const COMMON = { platform: 'node', target: 'node26', logLevel: 'warning' };

/** Leaves LevelDB's binding outside. It is found by way of `level`, because only that package is a dependency of ours. */
const levelBinding = {
  name: 'level-binding',
  setup: (bundler) =>
    bundler.onLoad({ filter: /classic-level\/binding\.js$/ }, () => ({
      contents: `const { createRequire } = require('node:module');
        module.exports = createRequire(createRequire(__filename).resolve('level'))('classic-level/binding.js');`,
    })),
};

/** The commands that have a bundle of their own, each with its file in src/cli/commands. src/loader.ts lists them too. */
const QUICK_COMMANDS = { status: 'status.ts', ps: 'applications.ts', names: 'names.ts' };

/**
 * Leaves out the large parts that the command in `file` hardly ever imports: the agent, other commands, the log, and the
 * explanation of a stopped agent in Kubernetes or on a host that needs a recovery. Importing one of them never resolves,
 * and starts the command again in the whole program. So the command must change nothing.
 */
const only = (file) => ({
  name: 'only',
  setup(bundler) {
    const isLeftOut = ({ importer, path }) =>
      importer.endsWith('/src/main.ts') ||
      (importer.endsWith('/src/cli/program.ts') && path !== `./commands/${file}`) ||
      /\/(logging\/log|problems\/catalogue)\.ts$/.test(path);
    bundler.onResolve({ filter: /\.ts$/ }, (use) =>
      use.kind === 'dynamic-import' && isLeftOut(use) ? { path: 'module', namespace: 'left-out' } : undefined,
    );
    bundler.onLoad({ filter: /./, namespace: 'left-out' }, () => ({
      contents: 'export const then = () => runWholeProgram();',
    }));
  },
});

const BUNDLE = {
  ...COMMON,
  entryPoints: ['src/main.ts'],
  bundle: true,
  format: 'cjs',
  // Only a kubeconfig needs yaml. Inside the bundle, its text and bytecode would cost every agent memory.
  external: ['koffi', 'yaml'],
  // Paths of modules are part of the output, which must not depend on where node_modules really is.
  preserveSymlinks: true,
  // The source gives import.meta.url to createRequire alone, which takes a path as well.
  define: { 'import.meta.url': '__filename' },
  supported: { 'dynamic-import': false },
  // V8 keeps the text in memory.
  minifyWhitespace: true,
  lineLimit: 200,
};
for (const [name, file] of Object.entries(QUICK_COMMANDS))
  await build({ ...BUNDLE, outfile: `dist/src/quick/${name}.cjs`, plugins: [only(file)] });
const { metafile } = await build({
  ...BUNDLE,
  outfile: 'dist/src/program.cjs',
  plugins: [levelBinding],
  sourcemap: true,
  sourcesContent: false,
  metafile: true,
});
writeFileSync('dist/src/program.licences.txt', licences([...Object.keys(metafile.inputs), ...PAGE_PACKAGES]));
await build({
  ...COMMON,
  entryPoints: ['src/loader.ts'],
  outfile: EXECUTABLE,
  format: 'esm',
  target: 'node12.20',
});
chmodSync(EXECUTABLE, 0o755);

/** The licences of the packages that these files belong to. */
function licences(files) {
  const packages = new Set(
    files.flatMap((file) => /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(file)?.[0] ?? []),
  );
  const texts = [...packages].sort().map((folder) => {
    const { name, version, license } = JSON.parse(readFileSync(`${folder}/package.json`, 'utf8'));
    const file = readdirSync(folder).find((entry) => /^licen[cs]e/i.test(entry));
    return `${name} ${version} (${license})\n\n${file === undefined ? '' : readFileSync(`${folder}/${file}`, 'utf8')}`;
  });
  return texts.join('\n\n');
}
