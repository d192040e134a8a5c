/** Compares a value with what a test expects of it. The benchmarks and the demo load this file too, so it needs no Vitest. */
import { inspect, isDeepStrictEqual } from 'node:util';

/** What a test expects of a `T`: some fields of an object (undefined: left out), every item of an array, a string or a pattern for it. */
export type Expected<T> = unknown extends T
  ? unknown
  : T extends string
    ? string | RegExp
    : T extends readonly (infer Item)[]
      ? readonly Expected<Item>[]
      : T extends object
        ? { readonly [Field in keyof T]?: Expected<T[Field]> | undefined }
        : T;

/** One of Vitest's asymmetric matchers, such as `expect.arrayContaining([...])`. */
interface Matcher {
  asymmetricMatch(actual: unknown): boolean;
}

/** Matches as `toMatchObject` does, and a RegExp matches a string. */
export function matches(actual: unknown, expected: unknown): boolean {
  if (isMatcher(expected)) return expected.asymmetricMatch(actual);
  if (expected instanceof RegExp) return typeof actual === 'string' && actual.search(expected) >= 0;
  if (Array.isArray(expected)) {
    if (!Array.isArray(actual) || actual.length !== expected.length) return false;
    return expected.every((item, index) => matches(actual[index], item));
  }
  if (isPlainObject(expected)) {
    if (!isObject(actual)) return false;
    return Object.entries(expected).every(([field, value]) => matches(actual[field], value));
  }
  return isDeepStrictEqual(actual, expected);
}

/** The error for a value that does not match. */
export function mismatch(expected: unknown, actual: unknown): Error {
  const show = (value: unknown): string => inspect(value, { depth: 6, breakLength: 110 });
  return new Error(`expected ${show(expected)}\nbut read ${show(comparedPart(actual, expected))}`);
}

/** The part of `actual` that `expected` refers to, so that a failure does not print a whole status. */
function comparedPart(actual: unknown, expected: unknown): unknown {
  if (!isPlainObject(expected) || isMatcher(expected) || !isPlainObject(actual)) return actual;
  const fields = Object.entries(expected);
  return Object.fromEntries(fields.map(([field, value]) => [field, comparedPart(actual[field], value)]));
}

/** A pattern for every string that contains `part`. A RegExp is returned as it is. */
export function containing(part: string | RegExp): RegExp {
  return typeof part === 'string' ? new RegExp(part.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')) : part;
}

function isObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null;
}

function isPlainObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return isObject(value) && Object.getPrototypeOf(value) === Object.prototype;
}

function isMatcher(value: unknown): value is Matcher {
  return isObject(value) && typeof value['asymmetricMatch'] === 'function';
}
