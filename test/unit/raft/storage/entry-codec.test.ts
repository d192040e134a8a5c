import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { MAX_COMMAND_BYTES, MAX_CONFIGURATION_REPLICAS } from '../../../../raft/limits.ts';
import { ByteReader, ByteWriter, DecodeError } from '../../../../raft/storage/bytes.ts';
import {
  decodeConfiguration,
  decodeEntry,
  encodeConfiguration,
  encodedEntryBytes,
  encodeEntry,
} from '../../../../raft/storage/entry-codec.ts';
import { scaled } from '../../../support/long-run.ts';
import { configuration, entry } from '../../../support/raft/storage-arbitraries.ts';

function written(write: (to: ByteWriter) => void): Uint8Array {
  const to = new ByteWriter(1);
  write(to);
  return to.finish();
}

/** Returns the decoded value, or null for a DecodeError. Any other error fails the test. */
function tryDecode<T>(bytes: Uint8Array, decode: (from: ByteReader) => T): T | null {
  try {
    return decode(new ByteReader(bytes));
  } catch (e) {
    if (e instanceof DecodeError) return null;
    throw e;
  }
}

describe('encoded log entries', () => {
  it('decode to the original entries', async () => {
    await fc.assert(
      fc.property(entry, (value) => {
        const bytes = written((to) => encodeEntry(to, value));
        expect(bytes.length).toBe(encodedEntryBytes(value));
        const from = new ByteReader(bytes);
        expect(decodeEntry(from)).toEqual(value);
        from.end();
      }),
    );
  });

  it('keep no more memory alive than their payload', () => {
    const value = { kind: 'command', term: 1, index: 1, payload: Uint8Array.of(7) };
    const bytes = written((to) => encodeEntry(to, value as Parameters<typeof encodeEntry>[1]));
    expect(decodeEntry(new ByteReader(bytes))).toHaveProperty('payload.buffer.byteLength', 1);
  });

  it('do not share their payload with the input buffer after decoding', () => {
    const value = { kind: 'command', term: 1, index: 1, payload: new Uint8Array([7]) };
    const bytes = written((to) => {
      to.u8(1);
      to.u64(value.term);
      to.u64(value.index);
      to.u32(1);
      to.u8(7);
    });
    const decoded = decodeEntry(new ByteReader(bytes));
    bytes.fill(0);
    expect(decoded).toEqual(value);
  });

  it('are rejected if truncated at any byte', async () => {
    await fc.assert(
      fc.property(entry, fc.nat(), (value, at) => {
        const bytes = written((to) => encodeEntry(to, value));
        expect(tryDecode(bytes.subarray(0, at % bytes.length), decodeEntry)).toBeNull();
      }),
    );
  });

  it('with a changed byte are rejected, or decode to what encodes to the same bytes', async () => {
    const seen = new Set<boolean>();
    await fc.assert(
      fc.property(entry, fc.nat(), fc.nat(255), (original, at, byte) => {
        const bytes = written((to) => encodeEntry(to, original));
        bytes[at % bytes.length] = byte;
        const value = tryDecode(bytes, decodeEntry);
        seen.add(value === null);
        if (value === null) return;
        const again = written((to) => encodeEntry(to, value));
        expect(bytes.subarray(0, again.length)).toEqual(again);
      }),
      { numRuns: scaled(2_000) },
    );
    expect(seen).toEqual(new Set([true, false]));
  });

  const header = (kind: number, term: number, index: number, length: number): Uint8Array =>
    written((to) => {
      to.u8(kind);
      to.u64(term);
      to.u64(index);
      to.u32(length);
    });

  it.each([
    ['an unknown kind', header(9, 1, 1, 0)],
    ['a no-op with a body', new Uint8Array([...header(0, 1, 1, 1), 0])],
    ['term 0', header(0, 0, 1, 0)],
    ['index 0', header(0, 1, 0, 0)],
    ['a length beyond the end', header(1, 1, 1, 0xffffffff)],
    [
      'a command above the limit',
      new Uint8Array([...header(1, 1, 1, MAX_COMMAND_BYTES + 1), ...new Uint8Array(64)]),
    ],
    ['a term above 2^53', new Uint8Array([0, 0xff, 0, 0, 0, 0, 0, 0, 0, ...new Uint8Array(12)])],
    ['a configuration with bytes left over', new Uint8Array([...header(2, 1, 1, 7), ...new Uint8Array(7)])],
  ])('with %s are rejected', (_name, bytes) => {
    expect(() => decodeEntry(new ByteReader(bytes))).toThrow(DecodeError);
  });
});

describe('encoded configurations', () => {
  it('decode to the original configurations', async () => {
    await fc.assert(
      fc.property(configuration, (value) => {
        const bytes = written((to) => encodeConfiguration(to, value));
        expect(decodeConfiguration(new ByteReader(bytes))).toEqual(value);
      }),
    );
  });

  const raw = (voters: number[], outgoing: number[], learners: number[]): Uint8Array =>
    written((to) => {
      for (const list of [voters, outgoing, learners]) to.u16(list.length);
      for (const id of [...voters, ...outgoing, ...learners]) to.u64(id);
    });

  it.each([
    ['replica id 0', raw([0], [], [])],
    ['a duplicate', raw([1, 1], [], [])],
    ['ids out of order', raw([2, 1], [], [])],
    ['a learner that votes', raw([1, 2], [], [2])],
    ['outgoing voters only', raw([], [1], [])],
    [
      'too many replicas',
      raw(
        [],
        [],
        Array.from({ length: MAX_CONFIGURATION_REPLICAS + 1 }, (_, i) => i + 1),
      ),
    ],
    ['a count beyond the end', written((to) => [65_535, 0, 0].forEach((n) => void to.u16(n)))],
  ])('with %s are rejected', (_name, bytes) => {
    expect(() => decodeConfiguration(new ByteReader(bytes))).toThrow(DecodeError);
  });

  it('may list a demoted voter as both an outgoing voter and a learner', () => {
    expect(decodeConfiguration(new ByteReader(raw([1, 2], [1, 3], [3])))).toMatchObject({ learners: [3] });
  });
});
