/** Parsers for the kinds of fields that all of Docker's documents share. Each throws DecodeError. */

import { printable } from '../../lib/text/printable.ts';
import { Fields, fieldsOf, type Parser, string, text } from '../../lib/text/strict-json.ts';

/** The length to which names are shortened. No valid DNS name is that long. */
const NAME_LENGTH_MAX = 255;
/** Matches the keys of the options and labels that are kept. Others, and those with overlong values, are of no use here. */
const KEPT_KEY: RegExp = /^(com\.docker|io\.tsflannel)\..{1,255}$/;
/** Matches label keys that may be misspellings of tsflannel's. A container keeps these labels too. */
const SIMILAR_KEY: RegExp = /^.{0,12}(tsf|flan|annel).{1,255}$/i;
const KEPT_VALUE_LENGTH_MAX = 4_096;

export const ID: Parser<string> = text(/^[\x21-\x7e]{1,64}$/);

/** Parses a name or another string that may be shown. Docker allows any character and any length in a network's name. */
export function word(value: unknown): string {
  const shown = printable(string(value).slice(0, NAME_LENGTH_MAX + 1));
  const cut = shown.length > NAME_LENGTH_MAX ? `${shown.slice(0, NAME_LENGTH_MAX - 3)}...` : shown;
  // Copy the string, because a slice would keep a long original in memory. The copy also replaces a surrogate that the
  // cut has left unpaired.
  return Buffer.from(cut).toString();
}

/** Reads a field that engines leave out, or set to null, when it is empty. */
export function optionalField<T>(fields: Fields, key: string, parse: Parser<T>): T | undefined {
  return fields.has(key)
    ? fields.get(key, (value) => (value === null ? undefined : parse(value)))
    : undefined;
}

/** The fields of a nested object; none if the object is missing. */
export function section(fields: Fields, key: string): Fields {
  return optionalField(fields, key, (value) => new Fields(value)) ?? new Fields({});
}

export function plainObject(value: unknown): Readonly<Record<string, unknown>> {
  return Object.fromEntries(fieldsOf(value));
}

/** Reads options or labels. Any character is allowed, so whoever shows them has to escape them. */
export function dictionary(value: unknown): Readonly<Record<string, string>> {
  return entriesWith(value, (key) => KEPT_KEY.test(key));
}

export function containerLabels(value: unknown): Readonly<Record<string, string>> {
  return entriesWith(value, (key) => KEPT_KEY.test(key) || SIMILAR_KEY.test(key));
}

function entriesWith(value: unknown, isKeptKey: (key: string) => boolean): Readonly<Record<string, string>> {
  const isKept = (entry: [string, unknown]): entry is [string, string] =>
    isKeptKey(entry[0]) && typeof entry[1] === 'string' && entry[1].length <= KEPT_VALUE_LENGTH_MAX;
  return Object.fromEntries(fieldsOf(value).filter(isKept));
}
