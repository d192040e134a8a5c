/**
 * The parts of the `netlink` package that tsflannel uses: framing, attributes and byte order. They come from an internal
 * module of the package, so no other file imports it. codec.ts says why the package's public interface is not used.
 */
// biome-ignore lint/performance/noBarrelFile: this file exists to be the only importer of the package
export {
  align,
  getU8,
  getU16be,
  getU32,
  HEADER_LENGTH,
  type NetlinkMessage,
  parseAttributes,
  parseError,
  parseMessages,
  readS32,
  readU16,
  readU32,
  writeU16,
  writeU32,
} from 'netlink/dist/structs.js';
