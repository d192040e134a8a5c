#!/usr/bin/env node
/**
 * The executable: runs the bundled program from a compile cache, which saves a start about a third of its time.
 *
 * The cache is a folder beside the program, so whoever can change it can change the program as well. The first run that
 * may write there fills it. Node's own compile cache does not serve: Node 20 lacks it, and it holds only those functions
 * that the first command happened to call.
 */
import type { Script } from 'node:vm';

// An `import` of a part of Node would load all that this part can offer.
const fs = process.getBuiltinModule('node:fs');
const v8 = process.getBuiltinModule('node:v8');
const vm = process.getBuiltinModule('node:vm');
const { createRequire } = process.getBuiltinModule('node:module');
const { crc32 } = process.getBuiltinModule('node:zlib');

const PROGRAM = `${import.meta.dirname}/program.cjs`;
const CACHE_DIRECTORY = `${import.meta.dirname}/compile-cache`;
/** The cache for this version of V8, its flags and the processor: V8's data, then a checksum. */
const CACHE_FILE = `${CACHE_DIRECTORY}/${process.version}-${v8.cachedDataVersionTag()}`;
const CHECKSUM_BYTES = 4;

const require = createRequire(PROGRAM);
// Node applies source maps only to files that it has loaded itself.
if (process.sourceMapsEnabled) require(PROGRAM);
else load(fs.readFileSync(PROGRAM)).runInThisContext()(require, PROGRAM, import.meta.dirname);

function load(source: Buffer): Script {
  const cachedData = readCache(source) ?? writeCache(source);
  return compile(source, cachedData);
}

function compile(source: Buffer, cachedData?: Buffer): Script {
  const text = `(function (require, __filename, __dirname) {\n${source}\n})`;
  return new vm.Script(text, { filename: PROGRAM, lineOffset: -1, cachedData });
}

/** The checksum of a cache. V8 compares only the length of the source, and would run damaged data. */
function checksum(source: Buffer, data: Buffer): Buffer {
  return Buffer.from(Uint32Array.of(crc32(data, crc32(source))).buffer);
}

/** Returns undefined if the cache is missing, damaged, or of another build. */
function readCache(source: Buffer): Buffer | undefined {
  try {
    const file = fs.readFileSync(CACHE_FILE);
    const data = file.subarray(0, -CHECKSUM_BYTES);
    return checksum(source, data).equals(file.subarray(-CHECKSUM_BYTES)) ? data : undefined;
  } catch {
    return undefined;
  }
}

/** Compiles every function into the cache. Returns undefined if it cannot be written; readers refuse half a file. */
function writeCache(source: Buffer): Buffer | undefined {
  try {
    fs.mkdirSync(CACHE_DIRECTORY, { recursive: true, mode: 0o755 });
    // A first byte, so that a read-only or full disk fails before the work is done.
    fs.writeFileSync(CACHE_FILE, '-', { mode: 0o644 });
    v8.setFlagsFromString('--no-lazy');
    const script = compile(source);
    v8.setFlagsFromString('--lazy');
    const data = script.createCachedData();
    fs.writeFileSync(CACHE_FILE, Buffer.concat([data, checksum(source, data)]));
    return data;
  } catch {
    return undefined;
  }
}
