/** Ports and port ranges as the `port` commands write them, and the limits of forwarded ports. Pure. */

import { EXIT, TsflannelError } from '../lib/errors.ts';
import { PORT_MAX } from './limits.ts';
import { mappingMistake } from './list-mistakes.ts';
import { listItems } from './user-input.ts';

/** The most forwarded ports of a cluster. A range counts once. */
export const FORWARDED_PORTS_MAX = 256;
/** The most hosts that `--on` or `--to` can name. */
export const PORT_HOSTS_MAX = 64;

export const PORT_PROTOCOLS = ['tcp', 'udp'] as const;
export type PortProtocol = (typeof PORT_PROTOCOLS)[number];

export interface PortRange {
  readonly protocol: PortProtocol;
  readonly first: number;
  readonly last: number;
}

export interface PortMapping extends PortRange {
  /**
   * The published port to which `first` is forwarded. It can differ from `first` only for a single port, not a
   * range.
   */
  readonly target: number;
}

const MAPPING: RegExp = /^([\d-]{1,11})(?::([\d-]{1,11}))?(?:\/(tcp|udp))?$/;
const NUMBERS: RegExp = /^([1-9]\d*)(?:-([1-9]\d*))?$/;

/** Parses `80`, `19132/udp`, `2222:22` or `27015-27030/udp`. */
export function parseMapping(text: string): PortMapping | undefined {
  const [, entryText = '', targetText = entryText, protocol] = MAPPING.exec(text.toLowerCase()) ?? [];
  const entry = parseNumbers(entryText);
  const target = parseNumbers(targetText);
  if (entry === undefined || target === undefined) return undefined;
  const hasRange = entry.first < entry.last || target.first < target.last;
  if (hasRange && entryText !== targetText) return undefined;
  return { protocol: protocol === 'udp' ? 'udp' : 'tcp', ...entry, target: target.first };
}

/** Parses the arguments of a command, each an item or a list, and drops repetitions. Throws TsflannelError. */
export function parseMappings(lists: readonly string[]): readonly PortMapping[] {
  const texts = lists.flatMap(listItems);
  if (texts.length > FORWARDED_PORTS_MAX)
    throw invalidPorts(`At most ${FORWARDED_PORTS_MAX} ports or ranges can be given.`);
  const distinct = new Map<string, PortMapping>();
  for (const text of texts) {
    const mapping = parseMapping(text);
    if (mapping === undefined)
      throw invalidPorts(`${JSON.stringify(text.slice(0, 64))} ${mappingMistake(text.slice(0, 64))}`);
    distinct.set(mappingText(mapping), mapping);
  }
  return [...distinct.values()];
}

function invalidPorts(text: string): TsflannelError {
  const fix = 'Examples: 443, 19132/udp, 27015-27030/udp, 2222:22.';
  return TsflannelError.of('usage', EXIT.usage, text, fix);
}

function parseNumbers(text: string): Omit<PortRange, 'protocol'> | undefined {
  const [, first, last = first] = NUMBERS.exec(text) ?? [];
  if (first === undefined) return undefined;
  const range = { first: Number(first), last: Number(last) };
  return range.first <= range.last && range.last <= PORT_MAX ? range : undefined;
}

/** Formats a port or range without its protocol: `80` or `27015-27030`, which is also nft's spelling. */
export function numbersText({ first, last }: PortRange): string {
  return first === last ? `${first}` : `${first}-${last}`;
}

export function rangeText(range: PortRange): string {
  return `${numbersText(range)}/${range.protocol}`;
}

/** The inverse of `parseMapping`. */
export function mappingText(mapping: PortMapping): string {
  const target = isRemapped(mapping) ? `:${mapping.target}` : '';
  return `${numbersText(mapping)}${target}/${mapping.protocol}`;
}

export function isRemapped({ first, target }: PortMapping): boolean {
  return first !== target;
}

export function targetRange({ protocol, first, last, target }: PortMapping): PortRange {
  return { protocol, first: target, last: target + last - first };
}

export function singlePort(protocol: PortProtocol, port: number): PortRange {
  return { protocol, first: port, last: port };
}

export function rangesOverlap(a: PortRange, b: PortRange): boolean {
  return a.protocol === b.protocol && a.first <= b.last && b.first <= a.last;
}

export function isSameRange(a: PortRange, b: PortRange): boolean {
  return a.protocol === b.protocol && a.first === b.first && a.last === b.last;
}

/** The parts of a range that none of the others covers, in ascending order. */
export function subtractRanges(range: PortRange, others: readonly PortRange[]): readonly PortRange[] {
  const { protocol, last } = range;
  const overlapping = others.filter((other) => rangesOverlap(range, other)).sort((a, b) => a.first - b.first);
  const parts: PortRange[] = [];
  let first = range.first;
  for (const other of overlapping) {
    if (first < other.first) parts.push({ protocol, first, last: other.first - 1 });
    first = Math.max(first, other.last + 1);
  }
  if (first <= last) parts.push({ protocol, first, last });
  return parts;
}

/** The same port numbers for UDP in place of TCP, or the reverse. */
export function withOtherProtocol<T extends PortRange>(range: T): T {
  return { ...range, protocol: range.protocol === 'tcp' ? 'udp' : 'tcp' };
}
