/**
 * nftables sets and rules that recognise DNS queries by their name. Pure.
 *
 * nftables compares at most 16 bytes at a time, at a fixed offset, and cannot read beyond a packet's end. So there is one
 * rule for each length that a name has. A name of up to 16 bytes is one element of a set, and a longer one is looked up in
 * pieces. Bit 5 of every byte is set on both sides, which makes letters match in either case.
 */

import { DOMAIN } from '../../../config/domain.ts';
import { SetUnion } from '../../../lib/collections/set-union.ts';
import type { Chain, NamedSet, ObjectName } from '../../../linux/firewall/nft/nft-description.ts';
import { nameBytes, TYPE } from '../resolve/message.ts';

/** Where the name of a query begins, after the UDP and DNS headers. */
const NAME_AT = 20;
const PIECE_BYTES = 16;
/** The length of the shortest name. */
const START_BYTES = 3;
/** The indexes of the `matchDomain` rules that get a length check first, so that short queries leave early. */
const LENGTH_CHECKS: readonly number[] = [1, 4, 8, 16];
const KEY_CHARACTERS = 6;
const CASE_BIT = 0x20;
const LABEL_LENGTH_MAX = 63;
/**
 * The maximum length of what precedes our domain in a name of the cluster: NAME.PROJECT.project, with the length byte
 * of each label.
 */
const PREFIX_BYTES_MAX = 64 + 64 + 8;
/**
 * The distance between the offsets at which the domain is searched for. Each offset can cover three positions, because
 * a 16-byte piece that starts at any of the domain's first three bytes still identifies the domain.
 */
const DOMAIN_STRIDE = 3;

/** The longest name that `matchShortNames` recognises. Each length costs a query one comparison. */
const SHORT_NAME_LENGTH_MAX = 32;

/**
 * The maximum number of rules that are kept for lengths which no name has any more. Above it, all unused rules are
 * dropped. Each costs one comparison, but only for a query that begins like a listed name.
 */
const UNUSED_LENGTHS_MAX = 96;

export interface Match {
  /** The chains that `rules` jump to. */
  readonly chains?: readonly Chain[];
  readonly sets: readonly NamedSet[];
  readonly rules: readonly string[];
}

/** The types of queries that are about a container, as in Docker's own DNS server. Others, such as DS, are never ours. */
export const TYPES_SET: NamedSet = {
  name: 'tsf-types',
  declaration: [`typeof ${payload(0, 2)}`],
  elements: [TYPE.a, TYPE.ptr, TYPE.mx, TYPE.aaaa].map((type) => `0x${type.toString(16)}`),
};

/** Some names as elements of sets. */
export interface EncodedNames {
  readonly starts: ReadonlySet<string>;
  /** The pieces of the names, by their width in bytes. */
  readonly pieces: ReadonlyMap<number, ReadonlySet<string>>;
  readonly lengths: ReadonlySet<number>;
}

export function encodeNames(names: readonly string[]): EncodedNames {
  const starts = new Set<string>();
  const pieces = new Map<number, Set<string>>();
  const lengths = new Set<number>();
  for (const name of names) {
    const bytes = foldedBytes(name);
    const width = Math.min(bytes.length, PIECE_BYTES);
    const ofWidth = pieces.get(width) ?? new Set();
    for (const at of pieceOffsets(bytes.length)) ofWidth.add(element(bytes, at, width));
    starts.add(element(bytes, 0, START_BYTES));
    pieces.set(width, ofWidth);
    lengths.add(bytes.length);
  }
  return { starts, pieces, lengths };
}

/** Gives a query the `verdict` unless it begins like one of `names`. That spares most external names the rules of `matchNames`. */
export function skipOthers(names: readonly EncodedNames[], verdict: string): Match {
  return {
    sets: [pieceSet('tsf-starts', START_BYTES, new SetUnion(names.map(({ starts }) => starts)))],
    rules: [`${lookUp(0, START_BYTES, 'tsf-starts', '!=')} ${verdict}`],
  };
}

/**
 * The name lengths that get a rule: the `earlier` lengths, then the new ones among `names`. Unused lengths are kept,
 * because rewriting a chain costs far more than changing elements or appending a rule, and a job's container is likely
 * to return with a name of the same length.
 */
export function keptLengths(
  names: readonly EncodedNames[],
  earlier: readonly number[] = [],
): readonly number[] {
  const used = new Set<number>();
  for (const some of names) for (const length of some.lengths) used.add(length);

  const ascending = [...used].sort((a, b) => a - b);
  const unused = earlier.filter((length) => !used.has(length));
  return unused.length > UNUSED_LENGTHS_MAX ? ascending : [...new Set([...earlier, ...ascending])];
}

/** Jumps to the chain `target` with a query for exactly one of `names`, whose `keptLengths` are given. Needs TYPES_SET. */
export function matchNames(
  target: ObjectName,
  names: readonly EncodedNames[],
  lengths: readonly number[],
): Match {
  const widths = new Set(lengths.map((length) => Math.min(length, PIECE_BYTES)));
  const setOf = (width: number): ObjectName => `${target}-${width}`;
  return {
    sets: [...widths].map((width) => {
      const parts = names.map(({ pieces }) => pieces.get(width)).filter((part) => part !== undefined);
      return pieceSet(setOf(width), width, new SetUnion(parts));
    }),
    rules: lengths.map((length) => {
      const width = Math.min(length, PIECE_BYTES);
      const pieces = pieceOffsets(length).map((at) => lookUp(at, width, setOf(width)));
      return `${payload(length, 2)} @${TYPES_SET.name} ${pieces.join(' ')} goto ${target}`;
    }),
  };
}

/** Jumps to the chain `target` with a query of any type whose name contains our domain. */
export function matchDomain(target: ObjectName): Match {
  const domain = foldedBytes(DOMAIN);
  const pieces = Array.from({ length: DOMAIN_STRIDE }, (_, at) => element(domain, at, PIECE_BYTES));
  const offsets = Array.from(
    { length: Math.ceil(PREFIX_BYTES_MAX / DOMAIN_STRIDE) + 1 },
    (_, i) => i * DOMAIN_STRIDE,
  );
  return {
    sets: [pieceSet('tsf-domain', PIECE_BYTES, pieces)],
    rules: offsets.flatMap((at, place) => [
      ...(LENGTH_CHECKS.includes(place) ? [`udp length < ${NAME_AT + at + domain.length} return`] : []),
      `${lookUp(at, PIECE_BYTES, 'tsf-domain')} goto ${target}`,
    ]),
  };
}

/** The rules that jump to the chain `target` with a query of type A for any name without a dot. */
export function matchShortNames(target: ObjectName): readonly string[] {
  return Array.from({ length: SHORT_NAME_LENGTH_MAX }, (_, index) => {
    const length = index + 1;
    // The root label, which is a zero, and the type follow the first label.
    return `${payload(0, 1)} ${length} ${payload(1 + length, 3)} ${TYPE.a} goto ${target}`;
  });
}

/** The condition that the name of a query begins with this label, of at most 15 characters. */
export function hasFirstLabel(label: string): string {
  const width = 1 + label.length;
  return `${folded(0, width)} == ${element(foldedBytes(label), 0, width)}`;
}

/** The rules that jump to the chain `target` if exactly one label follows the label `first`. Needs TYPES_SET. */
export function matchSecondLabel(first: string, target: ObjectName): readonly string[] {
  const at = 1 + first.length;
  return Array.from({ length: LABEL_LENGTH_MAX }, (_, index) => {
    const length = index + 1;
    const rootAt = at + 1 + length;
    return `${payload(at, 1)} ${length} ${payload(rootAt, 1)} 0 ${payload(rootAt + 1, 2)} @${TYPES_SET.name} goto ${target}`;
  });
}

/** A key that stands for a query's first label, where `condition` matches that label's length. */
interface LabelKey {
  readonly length: number;
  readonly condition: string;
  readonly key: string;
  /** The type of a set of such keys. */
  readonly type: string;
}

/**
 * The keys hold a label's length and up to six characters. Each length has its own width, because nft lists a mask that
 * clears whole bytes in a form that it cannot load. They hold no address, because nft 1.0.2 cannot concatenate raw bytes.
 */
export const FIRST_LABEL_KEYS: readonly LabelKey[] = Array.from({ length: KEY_CHARACTERS }, (_, index) => {
  const length = index + 1;
  return {
    length,
    condition: `${payload(0, 1)} ${length === KEY_CHARACTERS ? '>= ' : ''}${length}`,
    key: folded(0, 1 + length),
    type: `typeof ${payload(0, 1 + length)}`,
  };
});

/** Where the pieces of a name begin. The last piece ends with the name, and may overlap the one before. */
function pieceOffsets(length: number): readonly number[] {
  const last = Math.max(0, length - PIECE_BYTES);
  return Array.from({ length: Math.ceil(length / PIECE_BYTES) }, (_, i) => Math.min(i * PIECE_BYTES, last));
}

function pieceSet(name: ObjectName, width: number, elements: NamedSet['elements']): NamedSet {
  return { name, declaration: [`typeof ${payload(0, width)}`], elements };
}

/** A name as it is in a query, with the case bit set in every byte. */
function foldedBytes(name: string): Buffer {
  const bytes = nameBytes(name);
  for (let at = 0; at < bytes.length; at++) bytes[at] = (bytes[at] ?? 0) | CASE_BIT;
  return bytes;
}

function element(bytes: Buffer, at: number, width: number): string {
  return `0x${bytes.toString('hex', at, at + width)}`;
}

function lookUp(at: number, width: number, set: ObjectName, operator = '=='): string {
  return `${folded(at, width)} ${operator} @${set}`;
}

/** Like `payload`, with the case bit set in every byte. */
function folded(at: number, width: number): string {
  return `${payload(at, width)} | 0x${CASE_BIT.toString(16).repeat(width)}`;
}

/** The bytes of a query from offset `at` of its name on. */
function payload(at: number, bytes: number): string {
  return `@th,${8 * (NAME_AT + at)},${8 * bytes}`;
}
