/** Turns the cells of a layout into pixels, and routes the lines between nodes around other nodes. Pure. */
import type { Cell } from './layout.ts';

export interface Point {
  readonly x: number;
  readonly y: number;
}

export const NODE_HEIGHT = 72;
const ROW_GAP = 26;
/** The room above the first and below the last row, for lines that pass there. */
const MARGIN = ROW_GAP / 2 + 2;
/** How far the label of a port, with the arrowhead before it, sticks out to the left of its node. */
const PORT_WIDTH = 50;
/** The room in which a line that leads back turns. */
const TURN = 24;
const PORT_PITCH = 22;
export const NODE_WIDTH = { min: 124, max: 168 };
const COLUMN_GAP = { min: 96, max: 140 };

export interface Grid {
  readonly width: number;
  readonly height: number;
  readonly nodeWidth: number;
  /** The top left corner of the node in a cell. */
  corner(cell: Cell): Point;
  /** The SVG path from a node to the label of a port, which is `offset` below the middle of its node. */
  line(from: Cell, to: Cell, offset: number): string;
}

/** How far below the middle of a node the label of its port number `place` is. */
export function portOffset(place: number, ports: number): number {
  return (place - (ports - 1) / 2) * PORT_PITCH;
}

/** A grid that fills `available` pixels if it can. `hasLeftPorts`: a node of the first column has ports. */
export function gridOf(cells: readonly Cell[], available: number, hasLeftPorts: boolean): Grid {
  const columns = Math.max(0, ...cells.map(({ column }) => column)) + 1;
  const rows = Math.max(0, ...cells.map(({ row }) => row)) + 1;
  const side = hasLeftPorts ? PORT_WIDTH + TURN : 2;
  const room = available - side - TURN;
  const nodeWidth = clamp((room - (columns - 1) * COLUMN_GAP.min) / columns, NODE_WIDTH);
  const gap = clamp((room - columns * nodeWidth) / Math.max(1, columns - 1), COLUMN_GAP);
  const corner = ({ column, row }: Cell): Point => ({
    x: side + column * (nodeWidth + gap),
    y: MARGIN + row * (NODE_HEIGHT + ROW_GAP),
  });
  const taken = new Set(cells.map(({ column, row }) => `${column} ${row}`));
  const middle = (row: number): number => corner({ column: 0, row }).y + NODE_HEIGHT / 2;
  const left = (column: number): number => corner({ column, row: 0 }).x - PORT_WIDTH;
  const right = (column: number): number => corner({ column, row: 0 }).x + nodeWidth;

  /** The height at which a line passes the columns between two nodes: a row that is free there, or a gap between rows. */
  const lane = (from: Cell, to: Cell): number => {
    const between = Array.from({ length: to.column - from.column - 1 }, (_, at) => from.column + 1 + at);
    const free = [from.row, to.row].find((row) => between.every((column) => !taken.has(`${column} ${row}`)));
    return free === undefined ? middle(from.row + (to.row < from.row ? -0.5 : 0.5)) : middle(free);
  };
  const line = (from: Cell, to: Cell, offset: number): string => {
    const start = { x: right(from.column), y: middle(from.row) };
    const end = { x: left(to.column), y: middle(to.row) + offset };
    const begin = `M${start.x} ${start.y}`;
    if (to.column <= from.column) {
      const y = middle(from.row + (to.row > from.row ? 0.5 : -0.5));
      return `${begin}${turn(start, y, TURN)}H${end.x}${turn({ x: end.x, y }, end.y, -TURN)}`;
    }
    if (to.column === from.column + 1) return `${begin}${curve(start, end)}`;
    const y = lane(from, to);
    const [enter, leave] = [left(from.column + 1), right(to.column - 1)];
    return `${begin}${curve(start, { x: enter, y })}H${leave}${curve({ x: leave, y }, end)}`;
  };
  const height = 2 * MARGIN + rows * (NODE_HEIGHT + ROW_GAP) - ROW_GAP;
  return { width: right(columns - 1) + TURN, height, nodeWidth, corner, line };
}

/** A curve that starts and ends horizontally. */
function curve(from: Point, to: Point): string {
  const x = (from.x + to.x) / 2;
  return `C${x} ${from.y} ${x} ${to.y} ${to.x} ${to.y}`;
}

/** A U-turn to the height `y`, which bulges to the right by `reach`. */
function turn({ x, y: from }: Point, y: number, reach: number): string {
  return `C${x + reach} ${from} ${x + reach} ${y} ${x} ${y}`;
}

function clamp(value: number, { min, max }: { readonly min: number; readonly max: number }): number {
  return Math.floor(Math.min(max, Math.max(min, value)));
}
