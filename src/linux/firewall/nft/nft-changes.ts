/**
 * The nft commands that change a table in place, so that it keeps what packets have recorded in its sets. Pure.
 *
 * They never declare a chain that exists, because the kernel would announce it as new. NetBird responds to that event by
 * inserting an `accept` into every input and forward chain, so each repair would cause the next.
 */
import { isDeepStrictEqual } from 'node:util';
import { differingParts } from '../../../lib/collections/immutable.ts';
import { missingFrom } from '../../../lib/collections/set-union.ts';
import { type Chain, changesByItself, hasFlag, type NamedSet, type Table } from './nft-description.ts';
import { setKeyword, tableText } from './nft-text.ts';

/** The sets or chains of two tables, matched by name. Those that are identical (`===`) in both are left out. */
interface Matched<T> {
  readonly added: readonly T[];
  readonly removed: readonly T[];
  readonly kept: readonly { readonly before: T; readonly after: T }[];
}

/**
 * The commands that turn `before` into `after`; none if they are equal. Null if they differ in a hook, in a set's type
 * or flags, or in the size of a set that packets fill.
 */
export function tableChanges(name: string, before: Table, after: Table): readonly string[] | null {
  if (after.sets.some(isCountdown)) return isDeepStrictEqual(before, after) ? [] : null;
  const sets = matchByName(before.sets, after.sets);
  const chains = matchByName(before.chains, after.chains);
  if (changesHooks(chains) || !sets.kept.every(canChange)) return null;

  const { family } = after;
  const table = `${family} ${name}`;
  const edited = sets.kept.filter((set) => !needsRecreation(set));
  const recreated = sets.kept.filter(needsRecreation).map((set) => set.after);
  // The kernel deletes no set while a rule uses it.
  const users = chainsUsing(recreated, before, after);
  const others = chains.kept.filter((chain) => !users.includes(chain.after));
  const rewritten = [...users, ...others.filter((chain) => !onlyGrows(chain)).map((chain) => chain.after)];
  const appended = others
    .filter(onlyGrows)
    .map((chain) => ({ ...chain.after, rules: chain.after.rules.slice(chain.before.rules.length) }));
  return [
    ...[...rewritten, ...chains.removed].map((chain) => `flush chain ${table} ${chain.name}`),
    // Deletions come first: they make room in a set that is full.
    ...edited.flatMap((set) => elementCommand(`delete element ${table}`, set.before, set.after)),
    ...deletions(table, recreated, []),
    ...declarations(name, { family, sets: [...sets.added, ...recreated], chains: chains.added }),
    ...ruleCommands(table, [...rewritten, ...appended]),
    ...edited.flatMap((set) => elementCommand(`add element ${table}`, set.after, set.before)),
    ...deletions(table, sets.removed, chains.removed),
  ];
}

/**
 * The commands that turn a table into `after` if it has the sets, chains and hooks of `before`, but unknown
 * elements and rules. Null whenever `tableChanges` returns null.
 */
export function tableRefill(name: string, before: Table, after: Table): readonly string[] | null {
  if (tableChanges(name, before, after) === null) return null;
  const table = `${after.family} ${name}`;
  const sets = matchByName(before.sets, after.sets);
  const chains = matchByName(before.chains, after.chains);
  const recreated = sets.kept.filter(needsRecreation).map((set) => set.before);
  const filled = before.sets.filter((set) => !changesByItself(set) && !recreated.includes(set));
  const kept = after.chains.filter((chain) => !chains.added.includes(chain));
  return [
    `flush table ${table}`,
    ...filled.map((set) => `flush ${setKeyword(set)} ${table} ${set.name}`),
    ...deletions(table, recreated, []),
    ...declarations(name, { ...after, chains: chains.added }),
    ...ruleCommands(table, kept),
    ...deletions(table, sets.removed, chains.removed),
  ];
}

function matchByName<T extends NamedSet | Chain>(
  allBefore: readonly T[],
  allAfter: readonly T[],
): Matched<T> {
  const differing = differingParts(allBefore, allAfter);
  const unmatched = new Map(differing.before.map((each) => [each.name, each]));
  const added: T[] = [];
  const kept: { before: T; after: T }[] = [];
  for (const after of differing.after) {
    const before = unmatched.get(after.name);
    unmatched.delete(after.name);
    if (before === undefined) added.push(after);
    else if (before !== after) kept.push({ before, after });
  }
  return { added, kept, removed: [...unmatched.values()] };
}

/** Whether a chain keeps all its rules, and any further ones follow them. */
function onlyGrows({ before, after }: Matched<Chain>['kept'][number]): boolean {
  return before.rules.every((rule, at) => rule === after.rules[at]);
}

/** Whether a set's timeout limits how long the rules apply. Only replacing the table restarts that timeout. */
function isCountdown(set: NamedSet): boolean {
  return hasFlag(set, 'timeout') && !hasFlag(set, 'dynamic');
}

function changesHooks({ added, removed, kept }: Matched<Chain>): boolean {
  if ([...added, ...removed].some(({ base }) => base !== undefined)) return true;
  return kept.some(({ before, after }) => !isDeepStrictEqual(before.base, after.base));
}

function canChange(set: Matched<NamedSet>['kept'][number]): boolean {
  if (!needsRecreation(set)) return true;
  const withoutSize = ({ declaration }: NamedSet): readonly string[] =>
    declaration.filter((line) => !line.startsWith('size '));
  return !changesByItself(set.after) && isDeepStrictEqual(withoutSize(set.before), withoutSize(set.after));
}

/**
 * Whether a set has to be deleted and declared again. Intervals are never edited or flushed: nft may merge or split them,
 * and during such a commit some kernels miss an address that the set has both before and after.
 */
function needsRecreation({ before, after }: Matched<NamedSet>['kept'][number]): boolean {
  if (!isDeepStrictEqual(before.declaration, after.declaration)) return true;
  return hasFlag(after, 'interval') && !isDeepStrictEqual(before.elements, after.elements);
}

/** The chains of `after` that had a rule with one of these sets in `before`. */
function chainsUsing(sets: readonly NamedSet[], before: Table, after: Table): readonly Chain[] {
  if (sets.length === 0) return [];
  const references = new Set(sets.map(({ name }) => `@${name}`));
  const usesSet = (rule: string): boolean =>
    rule.match(/@[\w-]+/g)?.some((reference) => references.has(reference)) ?? false;
  const names = new Set(before.chains.filter(({ rules }) => rules.some(usesSet)).map(({ name }) => name));
  return after.chains.filter(({ name }) => names.has(name));
}

function declarations(name: string, parts: Table): readonly string[] {
  return parts.sets.length + parts.chains.length === 0 ? [] : [tableText(name, parts).trimEnd()];
}

function ruleCommands(table: string, chains: readonly Chain[]): readonly string[] {
  return chains.flatMap(({ name, rules }) => rules.map((rule) => `add rule ${table} ${name} ${rule}`));
}

/** The command for the elements of `set` that `other` lacks, if there are any. */
function elementCommand(start: string, set: NamedSet, other: NamedSet): readonly string[] {
  const elements = changesByItself(set) ? [] : missingFrom(other.elements, set.elements);
  return elements.length === 0 ? [] : [`${start} ${set.name} { ${elements.join(', ')} }`];
}

/** The commands that delete sets and chains. A map may refer to chains, so the chains go last. */
function deletions(table: string, sets: readonly NamedSet[], chains: readonly Chain[]): readonly string[] {
  return [
    ...sets.map(({ name }) => `delete set ${table} ${name}`),
    ...chains.map(({ name }) => `delete chain ${table} ${name}`),
  ];
}
