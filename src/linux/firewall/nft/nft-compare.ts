/**
 * Compares the listing of an nftables table with a description or an earlier listing. Each version of nft lists rules
 * and keys in its own spelling, so only `spelledAlike` compares their text, and a mismatch there costs no more than a
 * needless write. Pure.
 */
import { isDeepStrictEqual } from 'node:util';
import { type NftChain, parseNftRuleset } from './nft-chains.ts';
import { changesByItself, type NamedSet, type Table } from './nft-description.ts';
import { IPV4_TCP, setKeyword, tableText } from './nft-text.ts';

/** The output of `nft list table`, without the set elements that packets and timeouts change. */
export interface Listing {
  /** Everything but the elements of named sets. */
  readonly frame: string;
  /** The sorted elements of each set that has any. */
  readonly elements: ReadonlyMap<string, readonly string[]>;
}

const SET_WITH_ELEMENTS = /^(\t(?:set|map) (\S+) \{\n(?:\t\t.*\n)*?)\t\telements = \{ ([\s\S]*?) \}\n/gm;

/** Parses the listing of the table that `table` describes. */
export function parseListing(text: string, table: Pick<Table, 'sets'>): Listing {
  const ignored: readonly string[] = table.sets.filter(changesByItself).map(({ name }) => name);
  const elements = new Map<string, readonly string[]>();
  const frame = text.replace(SET_WITH_ELEMENTS, (_, head: string, name: string, list: string) => {
    // nft 1.0.2 lists a subnet at the end of the address space as a range.
    const spelled = list.replace('240.0.0.0-255.255.255.255', '240.0.0.0/4');
    if (!ignored.includes(name)) elements.set(name, spelled.split(/,\s+/).sort());
    return head;
  });
  return { frame: frame.replace(/\s*# count \d+$/gm, ''), elements };
}

/** The lines that give the base chains their type, hook, priority and policy, sorted. */
export function hooksOf({ frame }: Listing): readonly string[] {
  return frame.match(/(?<=^\t\t)type \w+ hook .*/gm)?.sort() ?? [];
}

/**
 * Whether a listing has the described sets and chains, with the described policies and numbers of rules and elements.
 */
export function hasShapeOf(listing: Listing, table: Table): boolean {
  if (!hasObjectsOf(listing, table)) return false;
  const { frame, elements } = listing;
  const { sets, chains } = table;
  const listed = parseNftRuleset(frame);
  if (listed.some(({ policy }) => policy === 'drop')) return false;
  const counts = (all: readonly Pick<NftChain, 'name' | 'rules'>[]): unknown =>
    new Map(all.map(({ name, rules }) => [name, rules.length]));
  const isComplete = (set: NamedSet): boolean =>
    changesByItself(set) || (elements.get(set.name)?.length ?? 0) === new Set(set.elements).size;
  return isDeepStrictEqual(counts(listed), counts(chains)) && sets.every(isComplete);
}

/** Whether a listing has exactly the sets and chains of the description, whatever they contain, and no flags. */
export function hasObjectsOf({ frame }: Listing, { sets, chains }: Table): boolean {
  const described = [
    ...sets.map((set) => `\t${setKeyword(set)} ${set.name} {`),
    ...chains.map(({ name }) => `\tchain ${name} {`),
  ];
  return isDeepStrictEqual(frame.match(/^\t\w.*/gm)?.sort() ?? [], described.sort());
}

/**
 * Whether the text of a listing matches the description. False does not prove a difference, because nft may spell the
 * same table differently.
 */
export function spelledAlike(listing: Listing, name: string, table: Table): boolean {
  const wanted = parseListing(tableText(name, table), table);
  return (
    isDeepStrictEqual(blocksOf(listing), blocksOf(wanted)) &&
    isDeepStrictEqual(listing.elements, wanted.elements)
  );
}

/** The sets and chains of a listing, normalised and sorted, because nft lists them in the order of their creation. */
function blocksOf({ frame }: Listing): readonly string[] {
  return frame
    .split(/^(?=\t\w|\})/m)
    .map(normal)
    .sort();
}

/** Removes white space, the order of anonymous sets, and the known differences between versions of nft. */
function normal(frame: string): string {
  return frame
    .replace(/\{ ([^{}]*) \}/g, (_, elements: string) => `{ ${elements.split(/,\s+/).sort().join()} }`)
    .replaceAll('tcp flags & (syn | rst) == syn', 'tcp flags syn / syn,rst')
    .replaceAll('tcp flags & (syn | ack) == syn | ack', 'tcp flags syn,ack / syn,ack')
    .replaceAll('tcp flags & (syn | ack) == syn', 'tcp flags syn / syn,ack')
    .replace(/ & 255\.255\.255\.0 == ([\d.]+)/g, ' $1/24')
    .replace(/ & 255\.255\.255\.0 != ([\d.]+)/g, ' != $1/24')
    .replaceAll(`${IPV4_TCP} tcp `, 'tcp ')
    .replace(/\s+/g, ' ')
    .trim();
}
