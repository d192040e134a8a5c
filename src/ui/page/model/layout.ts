/**
 * Places the nodes of a map on a grid, clients to the left of their servers. A layout is computed from the one before,
 * so that the map does not jump: a node moves only if a new link needs it further right, and a link that has ended
 * still counts. Pure.
 */
import { groupBy } from '../../../lib/group-by.ts';

export interface Link {
  readonly from: string;
  readonly to: string;
}

export interface Cell {
  readonly column: number;
  readonly row: number;
}

export interface Layout {
  /** The nodes that have or had a link. */
  readonly cells: ReadonlyMap<string, Cell>;
  /** The links that decide the columns: all that were seen, except those that closed a cycle. */
  readonly order: readonly Link[];
}

const SWEEPS = 4;

export const EMPTY_LAYOUT: Layout = { cells: new Map(), order: [] };

export function layOut(nodes: readonly string[], links: readonly Link[], before: Layout): Layout {
  const present = new Set(nodes);
  const order = withoutCycles(
    [...before.order, ...links].filter(({ from, to }) => present.has(from) && present.has(to)),
  );
  const linked = new Set(order.flatMap(({ from, to }) => [from, to]));
  const placed = nodes.filter((node) => linked.has(node) || before.cells.has(node));
  const columns = columnsOf(placed, order, before);
  const byColumn = [...groupBy(placed, (node) => columns.get(node) ?? 0)].sort(([a], [b]) => a - b);
  const kept = new Map([...before.cells].filter(([node, { column }]) => columns.get(node) === column));
  const cells = kept.size === 0 ? arrange(byColumn, order) : insert(byColumn, order, kept);
  return { cells: fromOrigin(cells), order };
}

type Columns = readonly (readonly [column: number, nodes: readonly string[]])[];

/** Centres the columns, and sorts each by the rows of its nodes' neighbours, which removes most crossings. */
function arrange(columns: Columns, links: readonly Link[]): ReadonlyMap<string, Cell> {
  const height = Math.max(...columns.map(([, nodes]) => nodes.length));
  const cells = new Map<string, Cell>();
  for (let sweep = 0; sweep < SWEEPS; sweep++)
    for (const [column, nodes] of columns) {
      const top = Math.floor((height - nodes.length) / 2);
      for (const [at, { node }] of wishes(nodes, links, cells).entries())
        cells.set(node, { column, row: top + at });
    }
  return cells;
}

/** Gives each node that has no cell the free one that is nearest to its neighbours. */
function insert(
  columns: Columns,
  links: readonly Link[],
  kept: ReadonlyMap<string, Cell>,
): ReadonlyMap<string, Cell> {
  const cells = new Map(kept);
  for (const [column, nodes] of columns) {
    const taken = new Set(nodes.flatMap((node) => cells.get(node)?.row ?? []));
    for (const { node, row } of wishes(
      nodes.filter((each) => !cells.has(each)),
      links,
      cells,
    )) {
      const free = nearestFree(Math.floor(row), taken);
      taken.add(free);
      cells.set(node, { column, row: free });
    }
  }
  return cells;
}

/** The nodes with the mean row of their placed neighbours, from top to bottom. */
function wishes(
  nodes: readonly string[],
  links: readonly Link[],
  cells: ReadonlyMap<string, Cell>,
): readonly { readonly node: string; readonly row: number }[] {
  return nodes
    .map((node) => ({
      node,
      row: mean(neighbours(node, links).flatMap((each) => cells.get(each)?.row ?? [])),
    }))
    .sort((a, b) => a.row - b.row);
}

/** Each link once, without those that lead back to their start. Earlier links win. */
function withoutCycles(links: readonly Link[]): readonly Link[] {
  const targets = new Map<string, Set<string>>();
  const reaches = (start: string, goal: string): boolean => {
    const seen = new Set([start]);
    for (const node of seen) for (const next of targets.get(node) ?? []) seen.add(next);
    return seen.has(goal);
  };
  return links.flatMap(({ from, to }) => {
    if (targets.get(from)?.has(to) || reaches(to, from)) return [];
    targets.set(from, (targets.get(from) ?? new Set<string>()).add(to));
    return [{ from, to }];
  });
}

function columnsOf(
  nodes: readonly string[],
  order: readonly Link[],
  before: Layout,
): ReadonlyMap<string, number> {
  const incoming = groupBy(order, ({ to }) => to);
  const columns = new Map<string, number>();
  const columnOf = (node: string): number => {
    const column =
      columns.get(node) ??
      Math.max(
        before.cells.get(node)?.column ?? 0,
        ...(incoming.get(node) ?? []).map(({ from }) => columnOf(from) + 1),
      );
    columns.set(node, column);
    return column;
  };
  for (const node of nodes) columnOf(node);
  // A new client stands right before its nearest server, which keeps its links short.
  for (const node of nodes.filter((each) => !incoming.has(each) && !before.cells.has(each)))
    columns.set(node, Math.max(0, Math.min(...neighbours(node, order).map(columnOf)) - 1));
  return columns;
}

function neighbours(node: string, links: readonly Link[]): readonly string[] {
  return links.flatMap(({ from, to }) => (from === node ? [to] : to === node ? [from] : []));
}

function mean(values: readonly number[]): number {
  return values.reduce((sum, value) => sum + value, 0) / Math.max(1, values.length);
}

function nearestFree(wanted: number, taken: ReadonlySet<number>): number {
  for (let distance = 0; ; distance++)
    for (const row of [wanted + distance, wanted - distance]) if (row >= 0 && !taken.has(row)) return row;
}

/** Removes the margin that departed nodes have left above and to the left. */
function fromOrigin(cells: ReadonlyMap<string, Cell>): ReadonlyMap<string, Cell> {
  const left = Math.min(...[...cells.values()].map(({ column }) => column));
  const top = Math.min(...[...cells.values()].map(({ row }) => row));
  return new Map(
    [...cells].map(([node, { column, row }]) => [node, { column: column - left, row: row - top }]),
  );
}
