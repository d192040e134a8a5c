import { deepStrictEqual } from 'node:assert';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { toLogIndex, toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { SNAPSHOT_CHUNK_BYTES, SNAPSHOT_FORMAT_BYTES_MAX } from '../../../../raft/limits.ts';
import { DecodeError } from '../../../../raft/storage/bytes.ts';
import { decodeMessage, encodeMessage } from '../../../../raft/transport/message-codec.ts';
import { scaled } from '../../../support/long-run.ts';
import { chunk } from '../../../support/raft/members.ts';
import { message } from '../../../support/raft/message-arbitraries.ts';
import { bytesUpTo } from '../../../support/samples/random-bytes.ts';

describe('message codec', () => {
  it('decodes what it encoded', async () => {
    await fc.assert(
      fc.property(message, (value) => {
        expect(decodeMessage(encodeMessage(value))).toEqual(value);
      }),
      { numRuns: 500 },
    );
  });

  it('rejects every truncated or extended message', async () => {
    await fc.assert(
      fc.property(message, fc.nat(), (value, cut) => {
        const bytes = encodeMessage(value);
        expect(() => decodeMessage(bytes.subarray(0, cut % bytes.length))).toThrow(DecodeError);
        expect(() => decodeMessage(Buffer.concat([bytes, Buffer.of(0)]))).toThrow(DecodeError);
      }),
    );
  });

  it('returns a well-formed message or throws DecodeError for corrupt bytes', async () => {
    await fc.assert(
      fc.property(message, fc.nat(), fc.integer({ min: 1, max: 255 }), (value, at, flip) => {
        const bytes = Buffer.from(encodeMessage(value));
        const offset = at % bytes.length;
        bytes[offset] = (bytes[offset] ?? 0) ^ flip;
        expectWellFormedOrRefused(bytes);
      }),
      { numRuns: scaled(2_000) },
    );
  });

  it('returns a well-formed message or throws DecodeError for random bytes', async () => {
    await fc.assert(
      fc.property(bytesUpTo(400), fc.integer({ min: 0, max: 13 }), (bytes, kind) => {
        expectWellFormedOrRefused(bytes);
        expectWellFormedOrRefused(Buffer.concat([Buffer.of(1, kind), bytes]));
      }),
      { numRuns: scaled(2_000) },
    );
  });

  it.each([
    ['a replica id of 0', [1, 4, ...u64(0), ...u64(2), ...u64(1), 1]],
    ['a number above 2^53', [1, 6, ...u64(1), ...u64(2), ...u64(1), 0xff, ...u64(0).slice(1)]],
    ['a flag that is neither 0 nor 1', [1, 4, ...u64(1), ...u64(2), ...u64(1), 2]],
    ['another version', [2, 4, ...u64(1), ...u64(2), ...u64(1), 1]],
    ['a kind that is not known', [1, 99, ...u64(1), ...u64(2), ...u64(1), 1]],
  ])('rejects %s', (_name, bytes) => {
    expect(() => decodeMessage(Uint8Array.from(bytes))).toThrow(DecodeError);
  });

  it.each([
    ['do not follow prev', 5, 7, 1, 1],
    ['are older than prev', 5, 6, 2, 1],
    ['are newer than the sender', 5, 6, 1, 9],
  ])('rejects entries that %s', (_name, prevIndex, index, prevTerm, term) => {
    const bytes = encodeMessage({
      kind: 'append-request',
      from: toReplicaId(1),
      to: toReplicaId(2),
      term: toTerm(3),
      prev: { term: toTerm(prevTerm), index: toLogIndex(prevIndex) },
      commit: toLogIndex(0),
      entries: [{ kind: 'noop', term: toTerm(term), index: toLogIndex(index) }],
    });
    expect(() => decodeMessage(bytes)).toThrow(DecodeError);
  });
});

describe('a snapshot chunk', () => {
  const [one, two] = [toReplicaId(1), toReplicaId(2)];
  const value = chunk(one, two, 512, 100);
  const bytesOf = (): Buffer => Buffer.from(encodeMessage(value));
  /** The offset of the last fields. */
  const dataAt = bytesOf().length - value.data.length;
  const at = { size: dataAt - 56, offset: dataAt - 16, length: dataAt - 8, data: dataAt };

  it('is rejected if a bit of its data has changed', async () => {
    await fc.assert(
      fc.property(fc.nat({ max: 99 }), fc.integer({ min: 1, max: 255 }), (offset, flip) => {
        const bytes = bytesOf();
        bytes[at.data + offset] = (bytes[at.data + offset] ?? 0) ^ flip;
        expect(() => decodeMessage(bytes)).toThrow(/checksum/);
      }),
    );
  });

  it.each([
    [
      'if its snapshot is too large',
      at.size,
      SNAPSHOT_FORMAT_BYTES_MAX + 1,
      /a snapshot of 4294967296 bytes/,
    ],
    [
      'if its offset is too large',
      at.offset,
      SNAPSHOT_FORMAT_BYTES_MAX + 1,
      /a snapshot of 4294967296 bytes/,
    ],
    ['beyond the end of its snapshot', at.size, 611, /beyond the end/],
  ])('is rejected %s', (_name, offset, n, sentence) => {
    const bytes = bytesOf();
    bytes.writeBigUInt64BE(BigInt(n), offset);
    expect(() => decodeMessage(bytes)).toThrow(sentence);
  });

  it('is rejected before its data is read if it exceeds the size limit', () => {
    const bytes = bytesOf();
    bytes.writeUInt32BE(SNAPSHOT_CHUNK_BYTES + 1, at.length);
    expect(() => decodeMessage(bytes)).toThrow(`a chunk of ${SNAPSHOT_CHUNK_BYTES + 1} bytes`);
    bytes.writeUInt32BE(0, at.length);
    expect(() => decodeMessage(bytes.subarray(0, at.data))).toThrow('without data');
  });

  it('may have the maximum size, or be empty for an empty snapshot', () => {
    const largest = chunk(one, two, 0, SNAPSHOT_CHUNK_BYTES);
    deepStrictEqual(decodeMessage(encodeMessage(largest)), largest); // `toEqual` takes a second for this many bytes
    const empty = { ...chunk(one, two, 0, 0), size: 0 };
    expect(decodeMessage(encodeMessage(empty))).toEqual(empty);
  });
});

function expectWellFormedOrRefused(bytes: Uint8Array): void {
  try {
    const value = decodeMessage(bytes);
    expect(Buffer.from(encodeMessage(value)).equals(bytes)).toBe(true);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
  }
}

function u64(n: number): number[] {
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64BE(BigInt(n));
  return [...bytes];
}
