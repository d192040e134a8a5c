/**
 * Strict parsers for untrusted JSON, and canonical JSON for values that have to be equal bytes on every replica. Pure.
 *
 * A schema is an object with a parser for each field, which checks its type and bounds. The TypeScript type is derived
 * from the schema with `Parsed`, so a shape is written once. An error names the path of the field.
 */
import { type Cidr, parseCidr } from '../net/cidr.ts';
import { type Ip, parseIp } from '../net/ip.ts';

/** Thrown when a parser rejects its input. The message begins with the path of the field. */
export class DecodeError extends Error {
  override readonly name = 'DecodeError';
}

/** A function that checks an unknown value, and returns it typed or throws a DecodeError. */
export type Parser<T> = (value: unknown) => T;
/** The type of the values that a parser returns. */
export type Parsed<P extends Parser<unknown>> = ReturnType<P>;

/** A parser for each field of an object. A field may be left out if its parser is `optional`. */
export type Schema = Readonly<Record<string, Parser<unknown>>>;

/** The type of the objects that a schema describes. */
export type ObjectOf<S extends Schema> = Flat<
  { readonly [K in keyof S as undefined extends Parsed<S[K]> ? never : K]: Parsed<S[K]> } & {
    readonly [K in keyof S as undefined extends Parsed<S[K]> ? K : never]?: Exclude<Parsed<S[K]>, undefined>;
  }
>;

/**
 * A discriminated union: the field `Tag` holds a key of `Schemas`, and that key's schema describes the other fields.
 */
export type Variant<Tag extends string, Schemas extends Readonly<Record<string, Schema>>> = {
  [K in keyof Schemas]: Flat<Readonly<Record<Tag, K>> & ObjectOf<Schemas[K]>>;
}[keyof Schemas];

/** Turns an intersection into one object type, which editors and error messages show field by field. */
type Flat<T> = { [K in keyof T]: T[K] } & {};

/** Parses JSON from bytes. They must be valid UTF-8 without a byte order mark. */
export function parseJsonBytes(bytes: Uint8Array, bytesMax: number): unknown {
  if (bytes.length > bytesMax) throw new DecodeError(`longer than ${bytesMax} bytes`);
  try {
    return JSON.parse(new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes));
  } catch (cause) {
    throw new DecodeError('not JSON in UTF-8', { cause });
  }
}

/** Writes canonical JSON: as JSON.stringify does, with the keys of every object sorted. */
export function canonicalJson(value: unknown, depthMax: number = DEPTH_MAX): string {
  if (typeof value !== 'object' || value === null) return JSON.stringify(value);
  if (depthMax === 0) throw new DecodeError('nested too deeply');
  if (Array.isArray(value)) return `[${value.map((item) => canonicalJson(item, depthMax - 1)).join(',')}]`;
  const fields = sortedFields(value).map(
    ([key, field]) => `${JSON.stringify(key)}:${canonicalJson(field, depthMax - 1)}`,
  );
  return `{${fields.join(',')}}`;
}

/**
 * The canonical text of a value in pieces, so that a large value does not block the event loop: each value below the
 * first `depth` levels is one piece.
 */
export function* canonicalJsonPieces(value: unknown, depth: number): Generator<string, void> {
  if (depth === 0 || typeof value !== 'object' || value === null) {
    yield canonicalJson(value);
    return;
  }
  const [open, close] = Array.isArray(value) ? ['[', ']'] : ['{', '}'];
  let before = open;
  for (const [key, field] of Array.isArray(value) ? value.map((item) => [null, item]) : sortedFields(value)) {
    yield key === null ? before : `${before}${JSON.stringify(key)}:`;
    yield* canonicalJsonPieces(field, depth - 1);
    before = ',';
  }
  yield before === open ? `${open}${close}` : close;
}

function sortedFields(value: object): [string, unknown][] {
  return Object.entries(value)
    .filter(([, field]) => field !== undefined)
    .sort(([a], [b]) => (a < b ? -1 : 1));
}

/** The maximum nesting depth of JSON: twice that of our own documents. It keeps a sender from exhausting the stack. */
const DEPTH_MAX = 16;

/** A reader for the fields of one object. `get` consumes a field, and `end` throws if a field was not consumed. */
export class Fields {
  readonly #fields: Map<string, unknown>;

  constructor(value: unknown) {
    this.#fields = new Map(fieldsOf(value));
  }

  has(key: string): boolean {
    return this.#fields.has(key);
  }

  get<T>(key: string, parse: Parser<T>): T {
    if (!this.#fields.has(key)) throw new DecodeError(`${key}: missing`);
    const value = this.#fields.get(key);
    this.#fields.delete(key);
    return at(key, parse, value);
  }

  /**
   * Consumes and parses the fields of a schema, in the schema's order. An optional field that is absent stays absent.
   */
  read<S extends Schema>(schema: S): ObjectOf<S> {
    const values: Record<string, unknown> = {};
    for (const [key, parse] of Object.entries(schema))
      if (this.has(key) || !accepts(parse, undefined)) values[key] = this.get(key, parse);
    return values as ObjectOf<S>;
  }

  /** Consumes and parses the field `tag`, and then the fields of the schema that its value selects. */
  readVariant<Tag extends string, Schemas extends Readonly<Record<string, Schema>>>(
    tag: Tag,
    schemas: Schemas,
  ): Variant<Tag, Schemas> {
    const name = this.get(tag, oneOf(...Object.keys(schemas)));
    return { [tag]: name, ...this.read(schemas[name] ?? {}) } as Variant<Tag, Schemas>;
  }

  end(): void {
    for (const key of this.#fields.keys()) throw new DecodeError(`${key.slice(0, 64)}: unknown field`);
  }
}

export function fieldsOf(value: unknown): [string, unknown][] {
  if (typeof value !== 'object' || value === null || Array.isArray(value))
    throw new DecodeError('not an object');
  return Object.entries(value);
}

/** A parser for an object whose fields the callback `read` consumes. Any other field is an error. */
export function record<T>(read: (fields: Fields) => T): Parser<T> {
  return (value) => {
    const fields = new Fields(value);
    const result = read(fields);
    fields.end();
    return result;
  };
}

/** A parser for an object with the fields of a schema and no others. */
export function object<S extends Schema>(schema: S): Parser<ObjectOf<S>> {
  return record((fields) => fields.read(schema));
}

/** A parser for an object that a newer version may have written: fields that the schema does not name are dropped. */
export function openObject<S extends Schema>(schema: S): Parser<ObjectOf<S>> {
  return (value) => new Fields(value).read(schema);
}

/** Like `openObject`, but returns the object itself with all its fields, so that a newer agent's fields reach the user. */
export function looseObject<S extends Schema>(schema: S): Parser<ObjectOf<S>> {
  return (value) => {
    const found = new Map(fieldsOf(value));
    for (const [key, parse] of Object.entries(schema)) at(key, parse, found.get(key));
    return value as ObjectOf<S>;
  };
}

/** Accepts any JSON object, such as a network configuration that is checked later. */
export const anyObject: Parser<object> = looseObject({});

export function integer(min: number, max: number = Number.MAX_SAFE_INTEGER): Parser<number> {
  return (value) => {
    if (typeof value !== 'number' || !Number.isSafeInteger(value) || value < min || value > max)
      throw new DecodeError(`not an integer in ${min}..${max}`);
    return value + 0; // -0 becomes 0
  };
}

/** A parser for text. The pattern must bound its length, too. */
export function text(pattern: RegExp): Parser<string> {
  return (value) => {
    if (typeof value !== 'string' || !pattern.test(value)) throw new DecodeError(`not text like ${pattern}`);
    return value;
  };
}

/** Accepts any text. For documents whose length is bounded as a whole. */
export function string(value: unknown): string {
  if (typeof value !== 'string') throw new DecodeError('not text');
  return value;
}

export function number(value: unknown): number {
  if (typeof value !== 'number' || !Number.isFinite(value)) throw new DecodeError('not a number');
  return value;
}

export function boolean(value: unknown): boolean {
  if (typeof value !== 'boolean') throw new DecodeError('not true or false');
  return value;
}

export function oneOf<const T extends string | number>(...values: readonly T[]): Parser<T> {
  return (value) => {
    const found = values.find((one) => one === value);
    if (found === undefined) throw new DecodeError(`not one of ${values.join(', ')}`);
    return found;
  };
}

export function nullable<T>(parse: Parser<T>): Parser<T | null> {
  return (value) => (value === null ? null : parse(value));
}

export function list<T>(parse: Parser<T>, lengthMax: number): Parser<readonly T[]> {
  return (value) => {
    if (!Array.isArray(value) || value.length > lengthMax)
      throw new DecodeError(`not a list of at most ${lengthMax}`);
    return value.map((item: unknown, i) => at(String(i), parse, item));
  };
}

/** A parser for a list of any length. For documents whose length is bounded as a whole. */
export function array<T>(parse: Parser<T>): Parser<readonly T[]> {
  return list(parse, Number.POSITIVE_INFINITY);
}

/** An object whose fields are all strings. */
export function stringMap(value: unknown): Readonly<Record<string, string>> {
  return Object.fromEntries(fieldsOf(value).map(([key, field]) => [key, string(field)]));
}

export function optional<T>(parse: Parser<T>): Parser<T | undefined> {
  return (value) => (value === undefined ? undefined : parse(value));
}

/** A parser for a field that is either `true` or left out, so that each state has only one encoding. */
export function flag(value: unknown): true | undefined {
  if (value !== true && value !== undefined) throw new DecodeError('not true');
  return value;
}

/** A parser that uses the first of `parsers` that accepts the value. */
export function either<T>(...parsers: readonly Parser<T>[]): Parser<T> {
  return (value) => {
    const parse = parsers.find((each) => accepts(each, value));
    if (parse === undefined) throw new DecodeError('not one of the known forms');
    return parse(value);
  };
}

/** Whether a parser accepts a value. */
export function accepts<T>(parse: Parser<T>, value: unknown): value is T {
  return unlessMalformed(() => [parse(value)]) !== undefined;
}

/** The result of `decode`; undefined if it throws a DecodeError. */
export function unlessMalformed<T>(decode: () => T): T | undefined {
  try {
    return decode();
  } catch (error) {
    if (error instanceof DecodeError) return undefined;
    throw error;
  }
}

/**
 * A parser for a value that has several spellings. It accepts only the canonical one, so that `===` compares values.
 */
export function canonical<T>(name: string, parse: (text: string) => T | undefined): Parser<T> {
  return (value) => {
    const parsed = typeof value === 'string' ? parse(value) : undefined;
    if (parsed === undefined || parsed !== value) throw new DecodeError(`not a canonical ${name}`);
    return parsed;
  };
}

export const ip: Parser<Ip> = canonical('IP address', parseIp);
export const cidr: Parser<Cidr> = canonical('CIDR', parseCidr);

/** Parses the value of a field or parameter, and names it in a DecodeError. */
export function at<T, V>(key: string, parse: (value: V) => T, value: V): T {
  try {
    return parse(value);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    throw new DecodeError(`${key}: ${error.message}`, { cause: error });
  }
}
