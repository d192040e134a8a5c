/**
 * The path matrix of a large network: a row for each host with its paths to all others, grouped by site. It is drawn on
 * one canvas, because 500 hosts make 250,000 cells. Screen readers get the same information from the table of hosts.
 */
import { type HostView, PATH_LETTERS } from '../network-view.ts';
import { html } from './dom.ts';
import { PATH_STYLES, pathSentence, sites } from './path-kinds.ts';

const SIZE = 640;
/** The minimum width in pixels of a dead path's cell, so that a single one stays visible among 250,000 cells. */
const DEAD_CELL_MIN = 6;

export function pathMatrix(hosts: readonly HostView[], open: (host: number) => void): Element {
  const order = sites(hosts).flat();
  const cell = Math.max(1, Math.floor(SIZE / hosts.length));
  const size = cell * hosts.length;
  const scale = size > SIZE ? 1 : Math.min(2, Math.ceil(window.devicePixelRatio));
  const canvas = html('canvas', {
    width: size * scale,
    height: size * scale,
    class: 'matrix',
    role: 'img',
    'aria-label': 'Connectivity from each host (row) to every other host (column)',
  });
  const caption = html(
    'p',
    { class: 'said', 'aria-hidden': true },
    'Hover over a cell to see its two hosts.',
  );
  const placeAt = ({ offsetX, offsetY }: MouseEvent): readonly [number, number] => {
    const placeOf = (offset: number, length: number): number =>
      order[Math.min(hosts.length - 1, Math.max(0, Math.floor((offset / length) * hosts.length)))] ?? 0;
    return [placeOf(offsetY, canvas.clientHeight), placeOf(offsetX, canvas.clientWidth)];
  };
  canvas.addEventListener('mousemove', (event) => {
    caption.textContent = pathSentence(hosts, ...placeAt(event));
  });
  canvas.addEventListener('click', (event) => open(placeAt(event)[0]));
  // The colours come from the style sheet, and can be read only once the canvas is in the page.
  requestAnimationFrame(() => draw(canvas, hosts, order, cell * scale));
  return html('div', {}, caption, canvas);
}

function draw(
  canvas: HTMLCanvasElement,
  hosts: readonly HostView[],
  order: readonly number[],
  cell: number,
): void {
  const context = canvas.getContext('2d');
  if (context === null) return;
  const style = getComputedStyle(canvas);
  const colours = new Map(
    PATH_STYLES.map(({ letter, name }) => [letter, style.getPropertyValue(`--${name}`)]),
  );
  const gap = cell >= 6 ? 1 : 0;
  const dead: (readonly [x: number, y: number])[] = [];
  for (const [row, from] of order.entries()) {
    const paths = hosts[from]?.paths ?? '';
    const letters = order.map((to) => paths[to] ?? PATH_LETTERS.unknown);
    let start = 0;
    for (const [column, letter] of letters.entries()) {
      if (letter === PATH_LETTERS.down && cell < DEAD_CELL_MIN) dead.push([column * cell, row * cell]);
      // Merges adjacent equal cells into one rectangle, because drawing 250,000 singly takes most of a second.
      if (gap === 0 && letters[column + 1] === letter) continue;
      context.fillStyle = colours.get(letter) ?? 'transparent'; // the host itself has no colour
      context.fillRect(start * cell, row * cell, (column + 1 - start) * cell - gap, cell - gap);
      start = column + 1;
    }
  }
  context.fillStyle = style.getPropertyValue('--down');
  const corner = (at: number): number =>
    Math.max(0, Math.min(at - DEAD_CELL_MIN / 2, canvas.width - DEAD_CELL_MIN));
  for (const [x, y] of dead) context.fillRect(corner(x), corner(y), DEAD_CELL_MIN, DEAD_CELL_MIN);
}
