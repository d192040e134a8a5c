/**
 * What a program relies on in a JSON document: its fields, their types, and words that have a meaning. Values that
 * differ from run to run are replaced by their kind, such as `<subnet>`. Null is a value that is not known.
 */

const KINDS: readonly (readonly [kind: string, pattern: RegExp])[] = [
  ['<host>', /^[a-d]$/],
  ['<time>', /^\d{4}-\d\d-\d\dT[\d:.]+Z$/],
  ['<subnet>', /^\d+\.\d+\.\d+\.\d+\/\d+$/],
  ['<address>', /^\d+\.\d+\.\d+\.\d+(:\d+)?$/],
  ['<mac>', /^([\da-f]{2}:){5}[\da-f]{2}$/],
  ['<version>', /^v?\d+\.\d+\.\d+/],
  ['<backup>', /\/backups\/.+\.snapshot$/],
  ['<id>', /^[\da-f-]{8,}$/],
  ['<text>', /\s|^tsf1\.|^[\w+/=-]{40,}$/],
];

/** Fields that hold a sentence, whose wording may change between releases. */
const SENTENCES = ['title', 'looksAt', 'reason', 'text', 'fix'];

export function shapeOf(value: unknown): unknown {
  if (typeof value === 'string') return KINDS.find(([, pattern]) => pattern.test(value))?.[0] ?? value;
  if (typeof value === 'number' || typeof value === 'boolean') return `<${typeof value}>`;
  if (Array.isArray(value)) {
    const shapes = value.map((one) => JSON.stringify(shapeOf(one)));
    return [...new Set(shapes)].map((text) => JSON.parse(text));
  }
  if (typeof value !== 'object' || value === null) return value;
  const fields = Object.entries(value).map(([key, one]) => [
    key,
    SENTENCES.includes(key) && typeof one === 'string' ? '<text>' : shapeOf(one),
  ]);
  return Object.fromEntries(fields);
}
