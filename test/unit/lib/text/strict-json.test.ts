import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import {
  accepts,
  array,
  boolean,
  canonicalJson,
  canonicalJsonPieces,
  cidr,
  DecodeError,
  either,
  integer,
  ip,
  list,
  looseObject,
  nullable,
  number,
  object,
  oneOf,
  openObject,
  optional,
  parseJsonBytes,
  record,
  string,
  text,
} from '../../../../src/lib/text/strict-json.ts';

const POINT = { x: integer(0, 9), y: nullable(boolean), label: optional(string) };
const point = object(POINT);

describe('strict JSON decoding', () => {
  it('accepts exactly what the schema describes', () => {
    expect(point({ y: null, x: 3 })).toStrictEqual({ x: 3, y: null });
    expect(point({ x: 3, y: true, label: 'a' }).label).toBe('a');
    expect(openObject(POINT)({ x: 3, y: null, z: 1 })).toStrictEqual({ x: 3, y: null });
    expect(Object.is(integer(0, 1)(-0), 0)).toBe(true);
  });
  it.each([
    [{ x: 3 }, 'y: missing'],
    [{ x: 3, y: null, z: 1 }, 'z: unknown field'],
    [{ x: 10, y: null }, 'x: not an integer in 0..9'],
    [{ x: 1.5, y: null }, 'x: not an integer in 0..9'],
    [{ x: 1, y: 'no' }, 'y: not true or false'],
    [{ x: 1, y: null, label: null }, 'label: not text'],
    [[], 'not an object'],
    [null, 'not an object'],
  ])('rejects %j', (value, message) => {
    expect(() => point(value)).toThrow(new DecodeError(message));
  });
  it('names the path of the invalid field', () => {
    const nested = object({ points: list(point, 2) });
    expect(() =>
      nested({
        points: [
          { x: 1, y: true },
          { x: -1, y: true },
        ],
      }),
    ).toThrow('points: 1: x: not an integer');
    expect(() => nested({ points: [1, 2, 3] })).toThrow('points: not a list of at most 2');
  });
  it('selects a variant by its tag, and rejects inherited keys as tags', () => {
    const figure = record((fields) => fields.readVariant('kind', { point: POINT, none: {} }));
    expect(figure({ kind: 'point', x: 1, y: null })).toEqual({ kind: 'point', x: 1, y: null });
    expect(() => figure({ kind: 'none', x: 1 })).toThrow('x: unknown field');
    expect(() => figure({ kind: 'constructor' })).toThrow('kind: not one of point, none');
  });
  it('sees __proto__ as an unknown field', () => {
    expect(() => point(JSON.parse('{"x":1,"y":null,"__proto__":{"z":1}}'))).toThrow(
      '__proto__: unknown field',
    );
  });
  it('accepts addresses only in canonical form', () => {
    expect(ip('fc00::1')).toBe('fc00::1');
    for (const bad of ['FC00::1', '10.0.0', 5]) expect(() => ip(bad)).toThrow(DecodeError);
    for (const bad of ['10.5.0.1/16', '10.5.0.0', null]) expect(() => cidr(bad)).toThrow(DecodeError);
    expect(cidr('10.5.0.0/16')).toBe('10.5.0.0/16');
  });
  it('checks enumerated values and text patterns', () => {
    expect(oneOf(1, 2)(2)).toBe(2);
    expect(() => oneOf(1, 2)('1')).toThrow('not one of 1, 2');
    expect(() => text(/^a+$/)('b')).toThrow(DecodeError);
  });
  it('rejects oversized input, invalid UTF-8 and invalid JSON', () => {
    const bytes = (value: string) => new TextEncoder().encode(value);
    expect(parseJsonBytes(bytes('[1]'), 3)).toEqual([1]);
    for (const bad of [bytes('[12]'), Uint8Array.of(0xff), bytes('\ufeff1'), bytes('{')])
      expect(() => parseJsonBytes(bad, 3)).toThrow(DecodeError);
  });
});

describe('a lenient JSON shape check', () => {
  interface Entry {
    readonly id: string;
    readonly size?: number | null;
  }
  const entry = looseObject({ id: string, size: optional(nullable(number)) });

  it('allows unknown fields, and returns the original object', () => {
    const value = { id: 'a', added: { later: true } };
    expect(entry(value)).toBe(value);
    expect(
      array(entry)([
        { id: 'a', size: null },
        { id: 'b', size: 7 },
      ]),
    ).toHaveLength(2);
  });
  it.each([
    [{}, 'id: not text'],
    [{ id: 'a', size: 'b' }, 'size: not a number'],
    [[], 'not an object'],
  ])('rejects %j', (value, message) => {
    expect(() => entry(value)).toThrow(new DecodeError(message));
  });
  it('accepts any of several alternative shapes', () => {
    const form = either<string | Entry>(string, entry);
    expect([form('x'), form({ id: 'a' })]).toEqual(['x', { id: 'a' }]);
    expect(() => form(7)).toThrow(DecodeError);
    expect([accepts(form, { id: 'a' }), accepts(form, null)]).toEqual([true, false]);
  });
});

describe('canonical JSON encoding', () => {
  it('depends only on the value, and round-trips', async () => {
    await fc.assert(
      fc.property(fc.dictionary(fc.string(), fc.jsonValue({ maxDepth: 3 })), (value) => {
        const shuffled = Object.fromEntries(Object.entries(value).reverse());
        expect(canonicalJson(shuffled)).toBe(canonicalJson(value));
        expect(JSON.parse(canonicalJson(value))).toEqual(JSON.parse(JSON.stringify(value)));
      }),
    );
  });
  it('sorts keys and leaves out undefined', () => {
    expect(canonicalJson({ b: [1, { d: null, c: 'x' }], a: undefined })).toBe('{"b":[1,{"c":"x","d":null}]}');
  });
  it('rejects excessively nested input', () => {
    expect(() => canonicalJson(JSON.parse(`${'['.repeat(100_000)}${']'.repeat(100_000)}`))).toThrow(
      DecodeError,
    );
  });
});

describe('canonical JSON written in pieces', () => {
  const values = fc.jsonValue({ maxDepth: 4 }).map((value) => JSON.parse(JSON.stringify(value)));

  it('concatenates to the same text at any split depth', async () => {
    await fc.assert(
      fc.property(values, fc.nat(5), (value, depth) => {
        expect([...canonicalJsonPieces(value, depth)].join('')).toBe(canonicalJson(value));
      }),
    );
    expect([...canonicalJsonPieces({ a: undefined, b: [] }, 2)].join('')).toBe('{"b":[]}');
  });
  it('has one piece for each value at the split depth', () => {
    expect([...canonicalJsonPieces([{ a: 1 }, [2]], 1)]).toEqual(['[', '{"a":1}', ',', '[2]', ']']);
  });
});
