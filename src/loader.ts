#!/usr/bin/env node
/**
 * The executable: runs the bundled program from a V8 compile cache, which cuts the startup time by about a third. The
 * commands that people and probes run most often each have a small bundle of their own, which saves another third.
 *
 * The cache is a folder beside the program, so it adds no risk: whoever can change the cache can change the program as
 * well. The first run with write access fills the cache. Node's own compile cache is not used, because it
 * holds only those functions that the first command happened to call.
 *
 * A Node that is too old must get as far as the message below, so this file is compiled for Node 12.
 */
import { createRequire } from 'node:module';
import type { Script } from 'node:vm';

// `require` is faster than `import`, which would also load everything that these modules export lazily.
const require = createRequire(import.meta.url);

/** As `engines` in package.json has it. */
const OLDEST_NODE = 26;

if (Number.parseInt(process.versions.node, 10) < OLDEST_NODE) {
  process.stderr.write(
    `Node ${process.version} (${process.execPath}) is too old for tsflannel. Install Node ${OLDEST_NODE} or later.\n`,
  );
  process.exit(1);
}

const fs: typeof import('node:fs') = require('node:fs');
const v8: typeof import('node:v8') = require('node:v8');
const vm: typeof import('node:vm') = require('node:vm');
const { crc32 }: typeof import('node:zlib') = require('node:zlib');

const CACHE_DIRECTORY = `${import.meta.dirname}/compile-cache`;
/** A cache is specific to the V8 version, V8 flags and processor. Its file holds V8's data, then a checksum. */
const CACHE = `${CACHE_DIRECTORY}/${process.version}-${v8.cachedDataVersionTag()}`;
const CHECKSUM_BYTES = 4;

/** A bundle, and one cache of it. */
interface Variant {
  readonly bundle: string;
  readonly cache: string;
  /** Whether the cache has only the top level, and not every function. */
  readonly isLazy: boolean;
}

const PROGRAM = `${import.meta.dirname}/program.cjs`;
const FOR_AGENT: Variant = { bundle: PROGRAM, cache: CACHE, isLazy: false };
/** Most commands call so few functions that compiling them is faster than reading the full cache. */
const FOR_COMMANDS: Variant = { bundle: PROGRAM, cache: `${CACHE}-lazy`, isLazy: true };
/** The commands with a bundle of their own; see deploy/build/bundle.mjs. */
const QUICK: ReadonlyMap<string, Variant> = new Map(
  ['status', 'ps', 'names'].map((name) => [
    name,
    { bundle: `${import.meta.dirname}/quick/${name}.cjs`, cache: `${CACHE}-${name}`, isLazy: false },
  ]),
);

/** The commands that run the agent. They are matched in any argument, because a false match only costs time. */
const AGENT_COMMANDS = ['init', 'join', 'agent'];

// With source maps enabled, bypass the cache: Node applies source maps only to files that it has loaded itself.
if (process.sourceMapsEnabled) require(PROGRAM);
else run(variantFor(process.argv.slice(2)));

function variantFor(words: readonly string[]): Variant {
  const mayRunAgent = words.some((word) => AGENT_COMMANDS.includes(word));
  return QUICK.get(words[0] ?? '') ?? (mayRunAgent ? FOR_AGENT : FOR_COMMANDS);
}

function run(variant: Variant): void {
  const { bundle, cache } = variant;
  const source = fs.readFileSync(bundle);
  const cachedData = readCache(cache, source) ?? fillCaches(variant, source);
  const main = compile(bundle, source, cachedData).runInThisContext();
  main(require, bundle, import.meta.dirname, () => run(FOR_COMMANDS));
}

/**
 * Fills every cache that is missing, because the agent's service and later commands may lack write access to the folder.
 * Returns the data of the `wanted` one, if that could be written.
 */
function fillCaches(wanted: Variant, source: Buffer): Buffer | undefined {
  try {
    // Other users read the cache too, whatever the umask of its writer.
    if (fs.mkdirSync(CACHE_DIRECTORY, { recursive: true, mode: 0o755 })) fs.chmodSync(CACHE_DIRECTORY, 0o755);
    fs.accessSync(CACHE_DIRECTORY, fs.constants.W_OK);
    for (const variant of [FOR_AGENT, FOR_COMMANDS, ...QUICK.values()]) {
      const itsSource = variant.bundle === wanted.bundle ? source : fs.readFileSync(variant.bundle);
      if (readCache(variant.cache, itsSource) === undefined) writeCache(variant, itsSource);
    }
  } catch {
    // The program runs without a cache too.
  }
  return readCache(wanted.cache, source);
}

function compile(filename: string, source: Buffer, cachedData?: Buffer): Script {
  const text = `(function (require, __filename, __dirname, runWholeProgram) {\n${source}\n})`;
  return new vm.Script(text, { filename, lineOffset: -1, cachedData });
}

/**
 * A checksum over the program's source and the cache data. V8 itself checks only the length of the source, and would
 * run damaged data.
 */
function checksum(source: Buffer, data: Buffer): Buffer {
  return Buffer.from(Uint32Array.of(crc32(data, crc32(source))).buffer);
}

/** Reads V8's data from a cache file; undefined if the file is missing, damaged, or from another build. */
function readCache(path: string, source: Buffer): Buffer | undefined {
  try {
    const file = fs.readFileSync(path);
    const data = file.subarray(0, -CHECKSUM_BYTES);
    return checksum(source, data).equals(file.subarray(-CHECKSUM_BYTES)) ? data : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Compiles a bundle and writes a cache file. A partly written file does no harm, because `readCache` rejects it by its
 * checksum.
 */
function writeCache({ bundle, cache, isLazy }: Variant, source: Buffer): void {
  // Write one byte first, so that a full disk fails before time is spent on compiling.
  fs.writeFileSync(cache, '-', { mode: 0o644 });
  fs.chmodSync(cache, 0o644);
  // Turn off V8's cache in memory, which would return the first compilation again for the second cache file.
  v8.setFlagsFromString(`--no-compilation-cache ${isLazy ? '--lazy' : '--no-lazy'}`);
  const script = compile(bundle, source);
  v8.setFlagsFromString('--compilation-cache --lazy');
  const data = script.createCachedData();
  fs.writeFileSync(cache, Buffer.concat([data, checksum(source, data)]));
}
