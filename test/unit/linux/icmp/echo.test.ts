import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import type { Family } from '../../../../src/lib/net/ip.ts';
import { decodeReply, encodeRequest, shortestEcho } from '../../../../src/linux/icmp/echo.ts';

const nonce = Buffer.from('000102030405060708090a0b0c0d0e0f', 'hex');
const FAMILIES: readonly Family[] = [4, 6];

/** What a raw socket receives as the answer to a request: for IPv4 with an IP header before it. */
function answerTo(family: Family, request: Buffer, options = 0): Buffer {
  const message = Buffer.from(request);
  message[0] = family === 4 ? 0 : 129;
  const header = Buffer.alloc(family === 4 ? 20 + 4 * options : 0);
  if (family === 4) header[0] = 0x45 + options;
  return Buffer.concat([header, message]);
}

describe.each(FAMILIES)('ICMP echo over IPv%i', (family) => {
  test("a reply carries the request's payload, at any length", () => {
    for (const length of [shortestEcho(family), 1280, 1500, 9000]) {
      const echo = { identifier: 0xabcd, sequence: 0xfffe, nonce, length };
      const request = encodeRequest(family, echo);
      expect(request.length).toBe(length - (family === 4 ? 20 : 40));
      expect(decodeReply(family, answerTo(family, request))).toEqual(echo);
    }
  });

  test('requests, ICMP errors and short packets are not decoded as replies', () => {
    const length = shortestEcho(family);
    const request = encodeRequest(family, { identifier: 1, sequence: 2, nonce, length });
    const whole = answerTo(family, request);
    for (let bytes = 0; bytes < whole.length; bytes++)
      expect(decodeReply(family, whole.subarray(0, bytes))).toBe(null);
    const header = whole.length - request.length;
    for (const [type, code] of [
      [family === 4 ? 8 : 128, 0],
      [3, 1],
      [family === 4 ? 0 : 129, 1],
    ] as const) {
      const other = Buffer.from(whole);
      other[header] = type;
      other[header + 1] = code;
      expect(decodeReply(family, other)).toBe(null);
    }
  });

  test('a reply is decoded with all 16 bytes of its nonce, and rejected if it ends before them', async () => {
    const anyNonce = fc.uint8Array({ minLength: 16, maxLength: 16 }).map((bytes) => Buffer.from(bytes));
    const padding = 8;
    await fc.assert(
      fc.property(anyNonce, fc.nat(10), (sent, options) => {
        const echo = { identifier: 1, sequence: 2, nonce: sent, length: shortestEcho(family) + padding };
        const whole = answerTo(family, encodeRequest(family, echo), options);
        for (let cut = 0; cut <= whole.length; cut++) {
          const reply = decodeReply(family, whole.subarray(0, whole.length - cut));
          expect(reply?.nonce).toEqual(cut <= padding ? sent : undefined);
        }
      }),
    );
  });
});

test('an IPv4 echo has a valid checksum, and IP header options are skipped', () => {
  const request = encodeRequest(4, { identifier: 1, sequence: 2, nonce, length: 61 });
  let sum = 0;
  for (let at = 0; at < request.length; at += 2) sum += ((request[at] ?? 0) << 8) + (request[at + 1] ?? 0);
  while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16);
  expect(sum).toBe(0xffff);
  expect(decodeReply(4, answerTo(4, request, 3))).toMatchObject({ identifier: 1, sequence: 2 });
});
