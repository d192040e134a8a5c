import { crc32 } from 'node:zlib';
import { describe, expect, it } from 'vitest';
import { toLogIndex, toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { DecodeError } from '../../../../raft/storage/bytes.ts';
import {
  decodeFence,
  emptyFence,
  encodeSlot,
  FENCE_BYTES,
  type Fence,
  type FenceSlot,
  slotOffset,
  verifyFence,
} from '../../../../raft/storage/fence.ts';
import { type StateRecord, startOfChain, UnknownFormatError } from '../../../../raft/storage/records.ts';

const replica = toReplicaId(7);
const id = (term: number, index: number) => ({ term: toTerm(term), index: toLogIndex(index) });

const fence: Fence = {
  replica,
  writeSequence: 40,
  term: toTerm(3),
  vote: toReplicaId(2),
  last: id(3, 20),
  seenSequence: 5,
};

function fileOf(...slots: FenceSlot[]): Buffer {
  const bytes = Buffer.alloc(FENCE_BYTES);
  for (const slot of slots) encodeSlot(slot).copy(bytes, slotOffset(slot.number));
  return bytes;
}

const older = { number: 8, fence: { ...fence, writeSequence: 39 } };
const newer = { number: 9, fence };

describe('the encoding of the fence file, which detects lost writes,', () => {
  it('decodes to what was encoded', () => {
    for (const slot of [{ number: 0, fence: emptyFence(replica) }, older, newer]) {
      expect(decodeFence(fileOf(slot))).toEqual(slot);
    }
  });

  it('uses the newer of its two slots, in either position', () => {
    expect(decodeFence(fileOf(older, newer))).toEqual(newer);
    expect(decodeFence(fileOf({ ...older, number: 10 }, newer)).number).toBe(10);
  });

  it('falls back to the older slot if any bit of the newer one is corrupt', () => {
    const whole = fileOf(older, newer);
    for (let bit = 0; bit < 69 * 8; bit++) {
      const bytes = Buffer.from(whole);
      const at = slotOffset(newer.number) + (bit >> 3);
      bytes[at] = (bytes[at] ?? 0) ^ (1 << (bit & 7));
      expect(decodeFence(bytes)).toEqual(older);
    }
  });

  it.each([
    ['nothing was ever written', Buffer.alloc(FENCE_BYTES)],
    ['it is empty', Buffer.alloc(0)],
    ['it is truncated', fileOf(older, newer).subarray(0, 40)],
    ['its slots are swapped', Buffer.concat([Buffer.alloc(4_096), fileOf(older).subarray(0, 4_096)])],
  ])('cannot be read when %s', (_name, bytes) => {
    expect(() => decodeFence(bytes)).toThrow(DecodeError);
  });

  it('does not report a newer format version as corruption', () => {
    const bytes = fileOf(older, newer);
    const slot = bytes.subarray(0, 69);
    slot[4] = 2;
    slot.writeUInt32BE(crc32(slot.subarray(4)));
    expect(() => decodeFence(bytes)).toThrow(UnknownFormatError);
  });
});

describe('a database checked against its fence file', () => {
  interface Found {
    writeSequence?: number;
    term?: number;
    vote?: number | null;
    last?: [term: number, index: number];
    seenSequence?: number;
  }

  function check(found: Found, of = replica): void {
    const { writeSequence = 40, term = 3, vote = 2, last = [3, 20], seenSequence = 5 } = found;
    const state: StateRecord = {
      hardState: {
        term: toTerm(term),
        vote: vote === null ? null : toReplicaId(vote),
        commit: toLogIndex(0),
      },
      writeSequence,
      base: startOfChain(id(0, 0)),
      last: startOfChain(id(...last)),
      snapshotIndex: toLogIndex(0),
    };
    verifyFence(fence, of, state, seenSequence);
  }

  it.each<[string, Found]>([
    ['that matches the fence', {}],
    ['that is some writes ahead', { writeSequence: 43, last: [3, 25] }],
    [
      'that is some writes ahead with a truncated log',
      { writeSequence: 43, term: 4, vote: null, last: [2, 11] },
    ],
    ['that has voted since in a later term', { writeSequence: 41, term: 5, vote: 1 }],
    ['that has newer peer positions', { seenSequence: 6 }],
  ])('%s is accepted', (_name, found) => check(found));

  it.each<[string, Found, string]>([
    ['that lost its newest write', { writeSequence: 39 }, 'newer writes were lost'],
    ['with another vote', { vote: 1 }, 'differs from its fence'],
    ['without its vote', { vote: null }, 'differs from its fence'],
    ['with another term', { term: 4 }, 'differs from its fence'],
    ['with another last entry', { last: [3, 21] }, 'differs from its fence'],
    ['with a last entry of another term', { last: [2, 20] }, 'differs from its fence'],
    [
      'that is ahead but in an earlier term',
      { writeSequence: 41, term: 2, last: [2, 20] },
      'differs from its fence',
    ],
    [
      'that is ahead with another vote in the same term',
      { writeSequence: 41, vote: 1 },
      'differs from its fence',
    ],
    ['that lost its recorded peer positions', { seenSequence: 4 }, "peers' positions is missing"],
  ])('%s is rejected', (_name, found, sentence) => {
    expect(() => check(found)).toThrow(sentence);
    expect(() => check(found)).toThrow(DecodeError);
  });

  it('is rejected if the fence file belongs to another replica', () => {
    expect(() => check({}, toReplicaId(8))).toThrow('replica 7');
  });
});
