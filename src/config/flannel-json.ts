/**
 * Reads JSON as flannel does, because users have files that rely on flannel's leniency: keys match in any case, unknown
 * keys are ignored, the last of two equal keys wins, and null keeps the default. An error quotes the wrong value and
 * says what to write instead. Pure.
 */
import { closestWord } from './user-input.ts';

/** The error for input that cannot be used. The message says what is wrong; `fix`, if known, says what to write. */
export class InputError extends Error {
  override readonly name = 'InputError';
  readonly fix: string | undefined;

  constructor(message: string, options: ErrorOptions & { readonly fix?: string | undefined } = {}) {
    super(message, options);
    this.fix = options.fix;
  }
}

/** Parses JSON that a person wrote or copied. Throws an InputError that names the line and the usual mistakes. */
export function parseJsonText(text: string, name: string): unknown {
  if (text.trim() === '') throw new InputError(`${name} is empty`);
  try {
    return JSON.parse(text);
  } catch (cause) {
    const mistake = MISTAKES.find(({ found }) => found.test(text));
    const why = mistake?.why ?? whereInText(cause instanceof Error ? cause.message : 'unreadable', text);
    throw new InputError(`${name} is not valid JSON: ${why}`, { cause, fix: mistake?.fix });
  }
}

/** Typical mistakes in JSON that was copied from a shell, a word processor or another language. */
const MISTAKES: readonly { readonly found: RegExp; readonly why: string; readonly fix: string }[] = [
  {
    found: /^\s*```/,
    why: 'it contains Markdown code fences',
    fix: 'Remove the lines with ```',
  },
  {
    found: /^\s*(?:["']\s*)?[{[]\s*\\/,
    why: 'there are backslashes before its quotes',
    fix: 'Remove the backslashes: a shell needs them, a file does not',
  },
  {
    found: /^\s*["']\s*[{[]/,
    why: 'the whole text is in quotes',
    fix: 'Remove the first and the last quote: a shell needs them, a file does not',
  },
  {
    found: /[{[,]\s*[\u2018-\u201f\xab\xbb]/,
    why: 'it uses curly quotes',
    fix: 'Use straight double quotes (")',
  },
  { found: /[{,]\s*'/, why: 'it uses single quotes', fix: 'Use double quotes (")' },
  {
    found: /^[ \t]*(\/\/|\/\*|#)/m,
    why: 'it has a comment',
    fix: 'Remove the comment: JSON does not allow comments',
  },
];

/** Rewrites an error of JSON.parse: it names a character position or an excerpt, but people look for line numbers. */
function whereInText(message: string, text: string): string {
  const [, what, position] = /^(.*) in JSON at position (\d+)/s.exec(message) ?? [];
  if (what === undefined) return message.replace(/ is not valid JSON$/, '').replace(/\s+/g, ' ');
  const before = text.slice(0, Number(position));
  const lines = before.split('\n');
  const place = `line ${lines.length}, column ${(lines.at(-1)?.length ?? 0) + 1}`;
  return before.trimEnd().endsWith(',') ? `trailing comma before ${place}` : `${what} at ${place}`;
}

/** The maximum number of warnings about ignored keys. A file that is no configuration at all would cause many. */
const IGNORED_MAX = 5;

/** A warning about a configuration that is valid. */
export interface ConfigWarning {
  readonly text: string;
  /** Set if the warning is that this key has no effect. */
  readonly ignoredKey?: string;
}

/** The fields of one JSON object. */
export class FlannelFields {
  readonly #fields = new Map<string, { readonly key: string; readonly value: unknown }>();
  /** The keys that have been read, indexed by their case-folded names. All other keys are reported as ignored. */
  readonly #known = new Map<string, string>();

  /** `name` and `example` are for error messages: what the object is called, and a sample of a valid one. */
  constructor(object: unknown, name: string, example?: string) {
    if (object === null) return;
    if (typeof object !== 'object' || Array.isArray(object))
      throw new InputError(`${name} must be an object, not ${describe(object)}`, {
        fix: example && `Write ${example}`,
      });
    for (const [key, value] of Object.entries(object)) this.#fields.set(fold(key), { key, value });
  }

  /** The value of a key, which may be null; undefined if the key is absent. */
  raw(key: string): unknown {
    this.#known.set(fold(key), key);
    return this.#fields.get(fold(key))?.value;
  }

  /** Sets a key of the JSON object, replacing any key of the same name in any letter case. */
  set(key: string, value: unknown): void {
    this.#fields.set(fold(key), { key, value });
  }

  boolean(key: string, fallback: boolean): boolean {
    const value = this.raw(key) ?? fallback;
    if (typeof value !== 'boolean') throw wrongType(key, value, 'true or false', /^(true|false)$/i);
    return value;
  }

  text(key: string, fallback: string): string {
    const value = this.raw(key) ?? fallback;
    if (typeof value !== 'string') throw wrongType(key, value, 'a quoted string');
    return value;
  }

  /** Reads a key as an integer of at least `min`. */
  integer(key: string, fallback: number, min: number = Number.MIN_SAFE_INTEGER): number {
    const value = this.raw(key) ?? fallback;
    if (typeof value !== 'number' || !Number.isSafeInteger(value) || value < min)
      throw wrongType(key, value, min === 0 ? 'a non-negative integer' : 'an integer', /^-?\d+$/);
    return value + 0; // -0 becomes 0
  }

  /**
   * A warning for each key that was never read. Keys that do not begin with a letter, such as `_comment`, are taken to
   * be deliberate and get no warning.
   */
  ignored(): readonly ConfigWarning[] {
    const ignored = [...this.#fields].filter(([name]) => !this.#known.has(name) && /^\p{L}/u.test(name));
    return ignored.slice(0, IGNORED_MAX).map(([, { key }]) => {
      const meant = closestWord(key, [...this.#known.values()]);
      const question = meant === undefined ? '.' : `: did you mean "${meant}"?`;
      return { ignoredKey: key, text: `The key ${JSON.stringify(key.slice(0, 64))} is ignored${question}` };
    });
  }
}

/** The error for a value of the wrong type. `unquoted` matches text that would be right without its quotes. */
function wrongType(key: string, value: unknown, wanted: string, unquoted?: RegExp): InputError {
  const isQuoted = typeof value === 'string' && unquoted?.test(value.trim()) === true;
  return new InputError(`${key} must be ${wanted}, not ${describe(value)}`, {
    fix: isQuoted ? `Write "${key}": ${value.trim().toLowerCase()}, without quotes` : undefined,
  });
}

function describe(value: unknown): string {
  if (typeof value === 'string') return `the string ${JSON.stringify(value.slice(0, 64))}`;
  if (Array.isArray(value)) return 'a list';
  return typeof value === 'object' && value !== null ? 'an object' : String(value);
}

/**
 * Folds the case of a key as Go's JSON decoder does: lower case, with the long s (U+017F) as `s`. Go's other special
 * case, the Kelvin sign, becomes `k` in lower case anyway.
 */
function fold(key: string): string {
  return key.toLowerCase().replaceAll('\u017f', 's');
}
