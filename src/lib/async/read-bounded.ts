/**
 * Reads a stream to its end. Stops reading once it has more than `bytesMax` bytes, and throws `tooLong()`, by default a
 * RangeError.
 */
export async function readBounded(
  stream: AsyncIterable<Uint8Array | string>,
  bytesMax: number,
  tooLong: () => Error = () => new RangeError(`longer than ${bytesMax} bytes`),
): Promise<Buffer> {
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for await (const part of stream) {
    const chunk = typeof part === 'string' ? Buffer.from(part) : part;
    bytes += chunk.length;
    if (bytes > bytesMax) throw tooLong();
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}
