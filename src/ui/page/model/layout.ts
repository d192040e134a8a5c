/**
 * Places the boxes of a map with dagre, clients to the left of their servers. Links that have ended still count, so boxes
 * move only for a link that was never seen before. Pure.
 */
import { type EdgeLabel, Graph, type GraphLabel, layout, type NodeLabel } from '@dagrejs/dagre';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { NODE_HEIGHT, NODE_WIDTH, type Place, PORT_WIDTH, type Point } from './geometry.ts';
import { compareNames } from './words.ts';

export interface Link {
  readonly from: string;
  readonly to: string;
}

export interface Layout {
  readonly width: number;
  readonly height: number;
  /** The position of each node that has or had a link. */
  readonly places: ReadonlyMap<string, Place>;
  /**
   * The links by `linkKey`. `lanes` are the middles of the gaps through which a link passes other columns.
   */
  readonly links: ReadonlyMap<string, Link & { readonly lanes: readonly Point[] }>;
}

const SPACING: GraphLabel = {
  rankdir: 'LR',
  ranksep: 44,
  nodesep: 30,
  edgesep: 12,
  marginx: 20,
  marginy: 14,
};
const FAN = { perLine: 8, max: 80 };
/** From the top of one box of a stack to the top of the next. */
const STACK_PITCH = NODE_HEIGHT + 6;

export const EMPTY_LAYOUT: Layout = { width: 0, height: 0, places: new Map(), links: new Map() };

export function linkKey({ from, to }: Link): string {
  return `${from} ${to}`;
}

export function layOut(nodes: readonly string[], current: readonly Link[], before: Layout): Layout {
  if (current.every((link) => before.links.has(linkKey(link)))) return before;
  const links = [...before.links.values(), ...current]
    .filter(({ from, to }) => nodes.includes(from) && nodes.includes(to))
    .sort((a, b) => compareNames(linkKey(a), linkKey(b)));
  const linked = new Set(links.flatMap(({ from, to }) => [from, to]));
  const stacks = groupBy([...linked].sort(compareNames), stackOf);
  const between = links
    .map(({ from, to }) => ({ v: stackOf(from), w: stackOf(to) }))
    .filter(({ v, w }) => v !== w);

  const graph = new Graph<GraphLabel, NodeLabel, EdgeLabel>().setGraph({ ...SPACING });
  // dagre breaks cycles by walking from the first node, so the entry points go first.
  const isServer = (stack: string): number => Number(between.some(({ w }) => w === stack));
  for (const [stack, { length }] of [...stacks].sort(([a], [b]) => isServer(a) - isServer(b)))
    graph.setNode(stack, {
      width: PORT_WIDTH + NODE_WIDTH,
      height: NODE_HEIGHT + (length - 1) * STACK_PITCH,
    });
  // An empty label widens the gap in which many lines fan out.
  for (const { v, w } of between) {
    const width = Math.min(FAN.max, FAN.perLine * between.filter((each) => each.v === v).length);
    graph.setEdge(v, w, { width, height: 1, labelpos: 'c' });
  }
  layout(graph);

  const places = [...stacks].flatMap(([stack, members]) => {
    const { x = 0, y = 0, width, height } = graph.node(stack);
    const [left, top] = [x - width / 2 + PORT_WIDTH, y - height / 2];
    return members.map(
      (node, at) => [node, { x: left, y: top + at * STACK_PITCH, stackEnd: top + height }] as const,
    );
  });
  const routed = links.map((link) => {
    // The points alternate between columns and the gaps between them.
    const points = graph.edge(stackOf(link.from), stackOf(link.to))?.points ?? [];
    return [linkKey(link), { ...link, lanes: points.slice(1, -1).filter((_, at) => at % 2 === 1) }] as const;
  });
  const { width = 0, height = 0 } = graph.graph();
  return { width, height, places: new Map(places), links: new Map(routed) };
}

/**
 * The key of the stack that a node is drawn in: peers such as etcd-1 and etcd-2 share one. Nodes are grouped by name,
 * not by their connections, because those change in an outage.
 */
function stackOf(node: string): string {
  return node.replace(/\d+$/, '#');
}
