/**
 * Replaces tables that are too large for one transaction. In a user namespace, such as an unprivileged LXC container, a
 * transaction has to fit into a socket's buffer, which usually has 208 KiB.
 *
 * A table without base chains sees no packets. So it is filled in steps, and one last transaction adds its base chains and
 * deletes its predecessor. Tables cannot be renamed, so that happens twice: first under a spare name, then under the real
 * one. Packets meet exactly one complete version at any time, also if the agent dies in between.
 */
import { type Exec, isTooLong, runNft } from '../exec.ts';
import {
  changesByItself,
  regularChain,
  spareName,
  type Table,
  type TableFamily,
  type TableName,
} from './nft-description.ts';
import { dropTable, tableText } from './nft-text.ts';

/** The size of the pieces into which a table is split. Each piece fits into a transaction. */
const ELEMENTS_PER_PIECE = 64;
const RULES_PER_PIECE = 4;
/** The initial number of pieces per transaction. It is halved whenever a transaction turns out too long. */
const PIECES_PER_TRANSACTION = 128;

export interface StepwiseLoad {
  readonly name: TableName;
  /** The families in which the present tables are replaced or deleted. */
  readonly families: readonly TableFamily[];
  readonly tables: readonly Table[];
  /**
   * Whether packets pass a present table of this name. If not, the spare table of an interrupted load may still be
   * filtering them.
   */
  readonly isInUse: boolean;
}

/** Replaces the present tables with those of `load`, in steps. Throws TsflannelError. */
export async function loadStepwise(exec: Exec, load: StepwiseLoad): Promise<void> {
  const { name, isInUse } = load;
  if (isInUse) await switchOver(exec, load, name, spareName(name));
  await switchOver(exec, load, spareName(name), name);
}

async function switchOver(
  exec: Exec,
  { families, tables }: StepwiseLoad,
  from: string,
  to: string,
): Promise<void> {
  const drop = (name: string): string => families.map((family) => dropTable(family, name)).join('');
  await runNft(exec, drop(to));
  for (const table of tables) await fill(exec, to, table);
  const hooks = tables.map((table) => `table ${table.family} ${to}\n${tableText(to, lastPiece(table))}`);
  await runNft(exec, drop(from) + hooks.join(''));
}

async function fill(exec: Exec, name: string, table: Table): Promise<void> {
  const pending = piecesOf(table).map((piece) => tableText(name, piece));
  let count = PIECES_PER_TRANSACTION;
  while (pending.length > 0) {
    try {
      await runNft(exec, `table ${table.family} ${name}\n${pending.slice(0, count).join('')}`);
      pending.splice(0, count);
    } catch (error) {
      if (!isTooLong(error) || count === 1) throw error;
      count /= 2;
    }
  }
}

/** The pieces of a table except `lastPiece`, in an order in which nothing is used before it exists. */
function piecesOf({ family, sets, chains }: Table): readonly Table[] {
  const pieces: Table[] = [];
  const regular = chains.filter(({ base }) => base === undefined);
  for (const { name } of regular) pieces.push({ family, sets: [], chains: [regularChain(name, [])] });
  for (const set of sets) {
    const all = changesByItself(set) ? [] : [...new Set(set.elements)];
    for (const elements of slices(all, ELEMENTS_PER_PIECE))
      pieces.push({ family, sets: [{ ...set, elements }], chains: [] });
  }
  for (const chain of regular) {
    for (const rules of slices(chain.rules, RULES_PER_PIECE))
      pieces.push({ family, sets: [], chains: [regularChain(chain.name, rules)] });
  }
  return pieces;
}

/** The base chains, and the elements that would expire during the load. */
function lastPiece({ family, sets, chains }: Table): Table {
  return {
    family,
    sets: sets.filter(changesByItself),
    chains: chains.filter(({ base }) => base !== undefined),
  };
}

/** Splits a list into slices of `size` items. An empty list has one slice. */
function slices<T>(items: readonly T[], size: number): readonly (readonly T[])[] {
  const length = Math.max(1, Math.ceil(items.length / size));
  return Array.from({ length }, (_, index) => items.slice(index * size, (index + 1) * size));
}
