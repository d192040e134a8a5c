/** Bob Jenkins's hash lookup3, as a little-endian kernel computes it for nftables' `jhash`. Pure. */

const BLOCK_BYTES = 12;
const MIX_ROTATIONS = [4, 6, 8, 16, 19, 4];
const FINAL_ROTATIONS = [14, 11, 25, 16, 4, 14, 24];

/** The unsigned 32-bit hash of at least one byte. */
export function jhash(bytes: Uint8Array, seed: number): number {
  const wordAt = (at: number): number =>
    (bytes[at] ?? 0) |
    ((bytes[at + 1] ?? 0) << 8) |
    ((bytes[at + 2] ?? 0) << 16) |
    ((bytes[at + 3] ?? 0) << 24);
  let a = (0xdead_beef + bytes.length + seed) | 0;
  let b = a;
  let c = a;
  // Each step changes one word, and then passes the roles of the three words on.
  for (let at = 0; at < bytes.length; at += BLOCK_BYTES) {
    if (at > 0) for (const bits of MIX_ROTATIONS) [a, b, c] = [b, (c + b) | 0, (a - c) ^ rotated(c, bits)];
    a = (a + wordAt(at)) | 0;
    b = (b + wordAt(at + 4)) | 0;
    c = (c + wordAt(at + 8)) | 0;
  }
  for (const bits of FINAL_ROTATIONS) [a, b, c] = [b, ((c ^ b) - rotated(b, bits)) | 0, a];
  return b >>> 0;
}

function rotated(word: number, bits: number): number {
  return (word << bits) | (word >>> (32 - bits));
}
