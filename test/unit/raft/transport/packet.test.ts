import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { DecodeError } from '../../../../raft/storage/bytes.ts';
import { MAX_SEALED_BYTES } from '../../../../raft/transport/datagram-keys.ts';
import {
  decodePacket,
  encodePacket,
  MAX_PACKED_BYTES,
  takePacket,
} from '../../../../raft/transport/packet.ts';
import { scaled } from '../../../support/long-run.ts';
import { bytesUpTo } from '../../../support/samples/random-bytes.ts';

const messages = fc.array(
  fc.nat(MAX_PACKED_BYTES).map((length) => new Uint8Array(length)),
  { maxLength: 12 },
);
const packet = fc.record({
  asks: fc.boolean(),
  acknowledged: fc.integer({ min: 0, max: 2 ** 32 - 1 }),
  writeSequence: fc.maxSafeNat(),
  messages: fc.array(bytesUpTo(100), { maxLength: 5 }),
});

describe('packet codec', () => {
  it('decodes what it encoded', async () => {
    await fc.assert(
      fc.property(packet, (value) => {
        expect(decodePacket(encodePacket(value))).toEqual(value);
      }),
    );
  });

  it('decodes corrupt bytes faithfully or throws DecodeError', async () => {
    await fc.assert(
      fc.property(packet, fc.nat(), fc.integer({ min: 1, max: 255 }), fc.nat(), (value, at, flip, cut) => {
        const whole = Buffer.from(encodePacket(value));
        whole[at % whole.length] = (whole[at % whole.length] ?? 0) ^ flip;
        for (const bytes of [whole, whole.subarray(0, cut % whole.length)]) {
          try {
            expect(Buffer.from(encodePacket(decodePacket(bytes))).equals(bytes)).toBe(true);
          } catch (error) {
            if (!(error instanceof DecodeError)) throw error;
          }
        }
      }),
      { numRuns: scaled(2_000) },
    );
  });

  it('rejects unknown flags and truncated messages', () => {
    const [known, rest] = [Buffer.of(0), Buffer.alloc(12)];
    expect(decodePacket(Buffer.concat([known, rest])).messages).toEqual([]);
    expect(() => decodePacket(Buffer.concat([Buffer.of(2), rest]))).toThrow(DecodeError);
    expect(() => decodePacket(Buffer.concat([known, rest, Buffer.of(0, 2, 7)]))).toThrow(DecodeError);
  });

  it('fills a datagram up to the last byte', () => {
    const half = (MAX_PACKED_BYTES - 2) / 2;
    const messages = [new Uint8Array(Math.floor(half)), new Uint8Array(Math.ceil(half))];
    expect(takePacket(messages)).toBe(2);
    expect(takePacket([new Uint8Array(Math.floor(half)), new Uint8Array(Math.ceil(half) + 1)])).toBe(1);
  });

  it('packs each message once, in order, and never exceeds the datagram size', async () => {
    await fc.assert(
      fc.property(messages, (queue) => {
        let rest = queue;
        while (rest.length > 0) {
          const count = takePacket(rest);
          const size = (n: number): number =>
            encodePacket({ asks: false, acknowledged: 0, writeSequence: 0, messages: rest.slice(0, n) })
              .length;
          expect(count).toBeGreaterThan(0);
          expect(size(count)).toBeLessThanOrEqual(MAX_SEALED_BYTES);
          if (count < rest.length) expect(size(count + 1)).toBeGreaterThan(MAX_SEALED_BYTES);
          rest = rest.slice(count);
        }
      }),
    );
  });
});
