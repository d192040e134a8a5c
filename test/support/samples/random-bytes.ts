/** Byte arrays for property tests. */
import * as fc from 'fast-check';

/**
 * Up to `maxLength` bytes. Without `size`, fast-check makes at most ten, whatever `maxLength` says. Counterexamples are not
 * shrunk, because that takes minutes for long arrays.
 */
export function bytesUpTo(maxLength: number): fc.Arbitrary<Uint8Array<ArrayBuffer>> {
  return fc.noShrink(fc.uint8Array({ maxLength, size: 'max' }));
}
