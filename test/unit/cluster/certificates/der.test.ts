/** The forms of DER, against the examples of X.690 and RFC 5280 and at their edges. */
import { describe, expect, it } from 'vitest';
import {
  bitString,
  integer,
  objectIdentifier,
  octetString,
  time,
} from '../../../../src/cluster/certificates/der.ts';

const hex = (bytes: Uint8Array): string => Buffer.from(bytes).toString('hex');

describe('DER', () => {
  it.each([
    [0, '020100'],
    [127, '02017f'],
    [128, '02020080'],
    [256, '02020100'],
    [Number.MAX_SAFE_INTEGER, '02071fffffffffffff'],
  ])('encodes %i in the fewest bytes, never as a negative number', (value, bytes) => {
    expect(hex(integer(value))).toBe(bytes);
  });

  it.each([
    ['1.2.840.113549', '06062a864886f70d'],
    ['2.5.29.15', '0603551d0f'],
    ['1.3.101.112', '06032b6570'],
  ])('writes the object identifier %s', (dotted, bytes) => {
    expect(hex(objectIdentifier(dotted))).toBe(bytes);
  });

  it.each([
    [127, '047f'],
    [128, '048180'],
    [255, '0481ff'],
    [256, '04820100'],
  ])('writes the length of %i bytes', (length, head) => {
    expect(hex(octetString(new Uint8Array(length))).slice(0, head.length)).toBe(head);
  });

  it.each([
    ['1969-12-31T00:00:00Z', '170d3639313233313030303030305a'],
    ['2049-12-31T23:59:59Z', '170d3439313233313233353935395a'],
    ['2050-01-01T00:00:00Z', '180f32303530303130313030303030305a'],
    ['1949-12-31T23:59:59Z', '180f31393439313233313233353935395a'],
  ])('encodes the time %s as RFC 5280 requires', (iso, bytes) => {
    expect(hex(time(new Date(iso)))).toBe(bytes);
  });

  it('encodes the number of unused bits of a bit string', () => {
    expect(hex(bitString(Uint8Array.of(0x80), 7))).toBe('03020780');
  });
});
