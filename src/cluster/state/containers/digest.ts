/** Short fingerprints and sizes of records, by which lists are compared without encoding them again. Pure. */
import { hash } from 'node:crypto';
import { cached } from '../../../lib/collections/immutable.ts';
import { canonicalJson } from '../../../lib/text/strict-json.ts';

const DIGEST_BYTES = 16;

/** The first 128 bits of SHA-256 of a value's canonical JSON, in base64url. */
export function digestOf(value: unknown): string {
  return hash('sha256', canonicalJson(value), 'buffer').toString('base64url', 0, DIGEST_BYTES);
}

export const recordDigest: (record: object) => string = cached(digestOf);

const jsonBytes = (value: unknown): number => Buffer.byteLength(canonicalJson(value));
const recordBytes = cached<object, number>(jsonBytes);

/** The size in bytes of a list's canonical JSON. */
export const sizeOf: (list: readonly (object | string)[]) => number = cached((list) => {
  const commas = Math.max(0, list.length - 1);
  let bytes = '[]'.length + commas;
  for (const item of list) bytes += typeof item === 'string' ? jsonBytes(item) : recordBytes(item);
  return bytes;
});
