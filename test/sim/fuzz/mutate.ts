/**
 * Makes hostile inputs out of valid ones: a few changes of the kinds that parsers get wrong (bits, lengths, borders of
 * integers, pieces repeated, left out or taken from another input, words of JSON and of the texts that are read). Pure:
 * the same seed gives the same inputs for ever, so an input that broke a decoder is named by its number.
 */

/** Returns a generator of integers in [0, below), by the algorithm mulberry32. */
export function randomFrom(seed: number): (below: number) => number {
  let state = seed >>> 0;
  return (below) => {
    state = (state + 0x6d2b79f5) >>> 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) % below;
  };
}

type Random = ReturnType<typeof randomFrom>;
type Change = (bytes: Buffer, random: Random, corpus: readonly Buffer[]) => Buffer;

/** The largest input: as much as fits into one datagram, one line, or one frame of an anonymous caller. */
const BYTES_MAX = 1 << 16;
const BORDERS = [0n, 1n, 2n, 0x7fn, 0x80n, 0xffn, 0xffffn, 0x7fff_ffffn, 0xffff_ffffn, 1n << 53n, ~0n];
const JSON_WORDS = [
  '"',
  '\\',
  '{',
  '}',
  '[',
  ']',
  ',',
  ':',
  'null',
  'true',
  '-0',
  '1e400',
  '9007199254740993',
  '-1',
];
const ODD_WORDS = ['"__proto__":', '"constructor":', '\\u0000', '\\ud800', '\u0000', '\ufffd'];
const SEPARATORS = ['\n', ' ', '=', '/', '.', '::'];
const ADDRESSES = ['0.0.0.0/0', '255.255.255.255', '::/0', '4294967296'];
const RULE_WORDS = ['-A ', '-P ', '<', '>', '&', "'", '%', '[['];
const WORDS = [JSON_WORDS, ODD_WORDS, SEPARATORS, ADDRESSES, RULE_WORDS]
  .flat()
  .map((word) => Buffer.from(word));

const CHANGES: readonly Change[] = [
  (bytes, random) => {
    const at = random(bytes.length);
    bytes[at] = (bytes[at] ?? 0) ^ (1 << random(8));
    return bytes;
  },
  (bytes, random) => {
    bytes[random(bytes.length)] = random(256);
    return bytes;
  },
  (bytes, random) => {
    const width = 1 << random(4);
    const value = BigInt.asUintN(8 * width, pick(BORDERS, random));
    const at = random(bytes.length);
    for (let i = 0; i < width && at + i < bytes.length; i++)
      bytes[at + i] = Number((value >> BigInt(8 * (width - 1 - i))) & 0xffn);
    return bytes;
  },
  (bytes, random) => bytes.subarray(0, random(bytes.length)),
  (bytes, random) => {
    const [from, to] = range(bytes, random);
    return Buffer.concat([bytes.subarray(0, from), bytes.subarray(to)]);
  },
  (bytes, random) => {
    const [from, to] = range(bytes, random);
    const times = random(8) === 0 ? 64 : 2;
    return Buffer.concat([
      bytes.subarray(0, from),
      ...Array.from({ length: times }, () => bytes.subarray(from, to)),
      bytes.subarray(to),
    ]);
  },
  (bytes, random) => insert(bytes, pick(WORDS, random), random),
  (bytes, random) =>
    insert(bytes, Buffer.from(Array.from({ length: 1 + random(16) }, () => random(256))), random),
  (bytes, random, corpus) => {
    const other = pick(corpus, random);
    return Buffer.concat([bytes.subarray(0, random(bytes.length)), other.subarray(random(other.length))]);
  },
  (bytes, random) =>
    insert(bytes, Buffer.alloc(1 + random(2_000), pick(['[', '{"a":', '0', '\0', 'ä'], random)), random),
];

/** Returns a random input of the corpus, changed one to four times. */
export function mutate(corpus: readonly Buffer[], random: Random): Buffer {
  let bytes = Buffer.from(pick(corpus, random));
  for (let left = 1 + random(4); left > 0; left--) {
    if (bytes.length === 0) bytes = Buffer.from([random(256)]);
    bytes = Buffer.from(pick(CHANGES, random)(bytes, random, corpus).subarray(0, BYTES_MAX));
  }
  return bytes;
}

function pick<T>(choices: readonly T[], random: Random): T {
  const choice = choices[random(choices.length)];
  if (choice === undefined) throw new Error('nothing to choose from');
  return choice;
}

function range(bytes: Buffer, random: Random): [number, number] {
  const from = random(bytes.length);
  return [from, Math.min(bytes.length, from + 1 + random(random(2) === 0 ? 8 : bytes.length))];
}

function insert(bytes: Buffer, piece: Buffer, random: Random): Buffer {
  const at = random(bytes.length + 1);
  return Buffer.concat([bytes.subarray(0, at), piece, bytes.subarray(at)]);
}
