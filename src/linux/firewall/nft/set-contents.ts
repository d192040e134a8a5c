/** Set elements that have another source than the rest of their table. Pure. */
import type { ObjectName, Table } from './nft-description.ts';

/** The elements of some sets, by the sets' names. */
export type SetContents = Readonly<Partial<Record<ObjectName, readonly string[]>>>;

/** The table in which those of its sets that `contents` names have these elements. */
export function withContents(table: Table, contents: SetContents): Table {
  if (!table.sets.some(({ name }) => name in contents)) return table;
  const sets = table.sets.map((set) => ({ ...set, elements: contents[set.name] ?? set.elements }));
  return { ...table, sets };
}
