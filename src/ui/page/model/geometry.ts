/** The dimensions of the web UI's service map, and the curves of its lines. Pure. */

export interface Point {
  readonly x: number;
  readonly y: number;
}

/** The top left corner of a box, and the lower edge of the stack that it is in. */
export interface Place extends Point {
  readonly stackEnd: number;
}

/** One end of a line. `offset` is how far below the middle of the box its port is; null without one. */
export interface End extends Place {
  readonly offset: number | null;
}

export const NODE_HEIGHT = 72;
export const NODE_WIDTH = 160;
/** How far the label of a port, with the arrowhead before it, sticks out to the left of its box. */
export const PORT_WIDTH = 50;
const PORT_PITCH = 22;
/** The room in which a line turns, and its distance from a box that it passes. */
const [TURN, CLEARANCE] = [22, 10];

/** How far below the middle of a box the port label with the index `place` is, if the box has `ports` labels. */
export function portOffset(place: number, ports: number): number {
  return (place - (ports - 1) / 2) * PORT_PITCH;
}

/**
 * The SVG path from a client to a port of a server. `lanes` are the gaps through which it crosses other columns.
 * Peers are joined at their common port.
 */
export function linePath(from: End, to: End, lanes: readonly Point[]): string {
  const portOf = ({ x, y, offset }: End): Point => ({
    x: x - PORT_WIDTH,
    y: y + NODE_HEIGHT / 2 + (offset ?? 0),
  });
  const end = portOf(to);
  const corner = { x: from.x, y: from.y + NODE_HEIGHT - CLEARANCE / 2 };
  if (to.x === from.x) {
    const start = from.offset === null || from.y === to.y ? corner : portOf(from);
    return `M${start.x} ${start.y}H${end.x}${turn(start.y, end)}`;
  }
  const reach = (Math.sign(to.x - from.x) * (PORT_WIDTH + NODE_WIDTH)) / 2;
  const passes = lanes.flatMap(({ x, y }) => [x - reach, x + reach].map((each) => ({ x: each, y })));
  if (to.x > from.x)
    return through([{ x: from.x + NODE_WIDTH, y: from.y + NODE_HEIGHT / 2 }, ...passes, end]);
  // A line that runs from right to left passes below its server.
  const below = { x: to.x + NODE_WIDTH, y: to.stackEnd + CLEARANCE };
  return `${through([corner, { ...corner, x: from.x - PORT_WIDTH }, ...passes, below])}H${end.x}${turn(below.y, end)}`;
}

/** A curve that is horizontal at each of the points. */
function through(points: readonly Point[]): string {
  const steps = points.map(({ x, y }, at) => {
    const last = points[at - 1];
    return last ? `C${(last.x + x) / 2} ${last.y} ${(last.x + x) / 2} ${y} ${x} ${y}` : `M${x} ${y}`;
  });
  return steps.join('');
}

/** A U-turn on the left, from the height `from` to a point. */
function turn(from: number, { x, y }: Point): string {
  return `C${x - TURN} ${from} ${x - TURN} ${y} ${x} ${y}`;
}
