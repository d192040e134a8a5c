/**
 * The path matrix of a large network: a row for each host with its paths to all others, grouped by site. It is drawn on
 * one canvas, because 500 hosts make 250,000 cells. Screen readers get the same information from the table of hosts.
 */
import type { HostView } from '../../network-view.ts';
import { type Content, h } from '../element.ts';
import { kindOf, PATH_STYLES, pathSentence, STYLES, sites } from '../model/path-kinds.ts';
import { detailsUrl, type Route } from '../model/route.ts';

const SIZE = 1_000;
/** The minimum width in pixels of a dead path's cell, so that a single one stays visible among 250,000 cells. */
const DEAD_CELL_MIN = 8;

export function pathMatrix(route: Route, hosts: readonly HostView[]): Content {
  const order = sites(hosts).flat();
  const cell = Math.max(1, Math.floor(SIZE / hosts.length));
  const hostsAt = ({ target, offsetX, offsetY }: MouseEvent): readonly [number, number] => {
    const { clientWidth, clientHeight } = target as Element;
    const hostAt = (share: number): number => order[Math.floor(share * hosts.length)] ?? 0;
    return [hostAt(offsetY / clientHeight), hostAt(offsetX / clientWidth)];
  };
  return [
    h('canvas', {
      width: cell * hosts.length,
      height: cell * hosts.length,
      role: 'img',
      'aria-label': 'The path from each host (row) to every other host (column)',
      draw: (canvas) => draw(canvas, hosts, order, cell),
      onmousemove: (event: MouseEvent) =>
        (event.target as Element).setAttribute('title', pathSentence(hosts, ...hostsAt(event))),
      onclick: (event: MouseEvent) =>
        location.assign(detailsUrl(route, 'host', hosts[hostsAt(event)[0]]?.name ?? '')),
    }),
    h('p', { class: 'quiet' }, 'Each row has the paths of one host. Point at a cell to see its two hosts.'),
  ];
}

function draw(
  canvas: HTMLCanvasElement,
  hosts: readonly HostView[],
  order: readonly number[],
  cell: number,
): void {
  const context = canvas.getContext('2d');
  if (context === null) return;
  context.clearRect(0, 0, canvas.width, canvas.height);
  const style = getComputedStyle(canvas);
  const colours = new Map(PATH_STYLES.map((kind) => [kind, style.getPropertyValue(`--${kind.name}`)]));
  const gap = cell >= 10 ? 2 : 0;
  const dead: (readonly [x: number, y: number])[] = [];
  for (const [row, from] of order.entries()) {
    const host = hosts[from];
    const kinds = order.map((to) => (host === undefined ? null : kindOf(host, to)));
    let start = 0;
    for (const [column, kind] of kinds.entries()) {
      if (kind === STYLES.down) dead.push([column * cell, row * cell]);
      // Merges adjacent equal cells into one rectangle, because drawing 250,000 singly takes most of a second.
      if (gap === 0 && kinds[column + 1] === kind) continue;
      context.fillStyle = (kind && colours.get(kind)) ?? 'transparent'; // the host itself has no colour
      context.fillRect(start * cell, row * cell, (column + 1 - start) * cell - gap, cell - gap);
      start = column + 1;
    }
  }
  // A dead path is a square with a hole, so that it differs by more than colour.
  const size = Math.max(DEAD_CELL_MIN, cell - gap);
  const corner = (at: number): number => Math.min(at, canvas.width - size);
  for (const [colour, inset] of [
    ['--down', 0],
    ['--card', size / 3],
  ] as const) {
    context.fillStyle = style.getPropertyValue(colour);
    for (const [x, y] of dead)
      context.fillRect(corner(x) + inset, corner(y) + inset, size - 2 * inset, size - 2 * inset);
  }
}
