/** CRC-32 from Node. It is the newest function of Node that the library uses, so its absence means that Node is too old. */
// A named import would fail with a SyntaxError before any code can explain it.
import zlib from 'node:zlib';

if (typeof zlib.crc32 !== 'function')
  throw new Error(
    `Node ${process.version} is too old for tsflannel/raft. Install Node 20.15 or a later 20.x, or 22.2 or later.`,
  );

export const crc32: typeof zlib.crc32 = zlib.crc32;
