#!/usr/bin/env node
/**
 * The executable: runs the bundled program from a V8 compile cache, which cuts the startup time by about a third.
 *
 * The cache is a folder beside the program, so it adds no risk: whoever can change the cache can change the program as
 * well. The first run with write access fills the cache. Node's own compile cache is not used: Node 20 lacks it, and it
 * holds only those functions that the first command happened to call.
 *
 * A Node that is too old must get as far as the message below, so this file is compiled for Node 12.
 */
import { createRequire } from 'node:module';
import type { Script } from 'node:vm';

// `require` is faster than `import`, which would also load everything that these modules export lazily.
const require = createRequire(import.meta.url);
// biome-ignore lint/style/useNodejsImportProtocol: `require` of Node 12 does not know the prefix
const { crc32 }: typeof import('node:zlib') = require('zlib');

// `crc32` is the newest function of Node that the program uses. `engines` in package.json names the versions that have it.
if (typeof crc32 !== 'function') {
  process.stderr.write(
    `Node ${process.version} (${process.execPath}) is too old for tsflannel. ` +
      'Install Node 20.15 or a later 20.x, or 22.2 or later.\n',
  );
  process.exit(1);
}

const fs: typeof import('node:fs') = require('node:fs');
const v8: typeof import('node:v8') = require('node:v8');
const vm: typeof import('node:vm') = require('node:vm');

const PROGRAM = `${import.meta.dirname}/program.cjs`;
const CACHE_DIRECTORY = `${import.meta.dirname}/compile-cache`;
/**
 * The path of the cache with every function compiled, specific to the V8 version, V8 flags and processor. The file
 * holds V8's data, then a checksum.
 */
const FULL_CACHE = `${CACHE_DIRECTORY}/${process.version}-${v8.cachedDataVersionTag()}`;
/**
 * The path of the cache of the top level alone. Most commands call so few functions that compiling them is faster
 * than reading the full cache.
 */
const LAZY_CACHE = `${FULL_CACHE}-lazy`;
/**
 * The commands that run the agent, and so use the full cache. They are matched in any argument, because a false match
 * only costs time.
 */
const AGENT_COMMANDS = ['init', 'join', 'agent'];
const CHECKSUM_BYTES = 4;

// With source maps enabled, bypass the cache: Node applies source maps only to files that it has loaded itself.
if (process.sourceMapsEnabled) require(PROGRAM);
else load(fs.readFileSync(PROGRAM)).runInThisContext()(require, PROGRAM, import.meta.dirname);

function load(source: Buffer): Script {
  const path = process.argv.some((word) => AGENT_COMMANDS.includes(word)) ? FULL_CACHE : LAZY_CACHE;
  const cachedData = readCache(path, source);
  if (cachedData !== undefined) return compile(source, cachedData);
  // Any command fills both caches, because the agent's service may lack write access to the folder.
  for (const each of [FULL_CACHE, LAZY_CACHE])
    if (readCache(each, source) === undefined) writeCache(each, source);
  return compile(source, readCache(path, source));
}

function compile(source: Buffer, cachedData?: Buffer): Script {
  const text = `(function (require, __filename, __dirname) {\n${source}\n})`;
  return new vm.Script(text, { filename: PROGRAM, lineOffset: -1, cachedData });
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
 * Compiles the program and writes a cache file, if possible. A partly written file does no harm, because `readCache`
 * rejects it by its checksum.
 */
function writeCache(path: string, source: Buffer): void {
  try {
    // Other users read the cache too, whatever the umask of its writer.
    if (fs.mkdirSync(CACHE_DIRECTORY, { recursive: true, mode: 0o755 })) fs.chmodSync(CACHE_DIRECTORY, 0o755);
    // Write one byte first, so that a read-only or full disk fails before time is spent on compiling.
    fs.writeFileSync(path, '-', { mode: 0o644 });
    fs.chmodSync(path, 0o644);
    // Turn off V8's cache in memory, which would return the first compilation again for the second cache
    // file.
    v8.setFlagsFromString(`--no-compilation-cache ${path === FULL_CACHE ? '--no-lazy' : '--lazy'}`);
    const script = compile(source);
    v8.setFlagsFromString('--compilation-cache --lazy');
    const data = script.createCachedData();
    fs.writeFileSync(path, Buffer.concat([data, checksum(source, data)]));
  } catch {
    // The program runs without a cache too.
  }
}
