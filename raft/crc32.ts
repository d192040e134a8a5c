/** CRC-32 from Node. It is the newest function of Node that the library uses, so its absence means that Node is too old. */
// Use the default import: on an old Node, a named import would throw a SyntaxError before the check below runs.
import zlib from 'node:zlib';

if (typeof zlib.crc32 !== 'function')
  throw new Error(
    `Node ${process.version} is too old for tsflannel/raft. Install Node 20.15 or a later 20.x, or 22.2 or later.`,
  );

export const crc32: typeof zlib.crc32 = zlib.crc32;
