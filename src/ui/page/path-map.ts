/**
 * The map of a small network: hosts on a ring, with gaps between sites, and a line between each pair of hosts. Each
 * half of a line shows the path as the host at that end reports it, so a path that works in only one direction has two
 * colours.
 */
import type { HostView } from '../network-view.ts';
import { svg } from './dom.ts';
import { kindOf, pathSentence, sites } from './path-kinds.ts';

const SIZE = 640;
const RADIUS = 215;
/** The gap between two sites on the ring, as a share of the distance between two hosts. */
const GAP = 0.8;

interface Point {
  readonly x: number;
  readonly y: number;
}

export function pathMap(hosts: readonly HostView[], open: (host: number) => void): Element {
  const points = ring(sites(hosts));
  const lines = hosts.flatMap((_, from) =>
    hosts.flatMap((_, to) => (from === to ? [] : [halfLine(hosts, points, from, to)])),
  );
  // Faulty paths are drawn last, on top of the others.
  const order = ['direct', 'tunnel', 'unknown', 'unproven', 'down'];
  lines.sort((a, b) => order.indexOf(a.kind) - order.indexOf(b.kind));
  return svg(
    'svg',
    { viewBox: `0 0 ${SIZE} ${SIZE - 60}`, class: 'map', role: 'group', 'aria-label': 'Map of the hosts' },
    ...lines.map(({ line }) => line),
    ...hosts.map((host, at) => hostMark(host, at, points[at] ?? CENTRE, open)),
  );
}

const CENTRE: Point = { x: SIZE / 2, y: (SIZE - 60) / 2 };

function ring(groups: readonly (readonly number[])[]): readonly Point[] {
  const gap = groups.length > 1 ? GAP : 0;
  const total = groups.reduce((sum, site) => sum + site.length + gap, 0);
  const points: Point[] = [];
  let place = 0;
  for (const site of groups) {
    for (const host of site) {
      const angle = (2 * Math.PI * place) / total - Math.PI / 2;
      const radius = total <= 1 ? 0 : RADIUS;
      points[host] = { x: CENTRE.x + radius * Math.cos(angle), y: CENTRE.y + radius * Math.sin(angle) };
      place++;
    }
    place += gap;
  }
  return points;
}

function halfLine(
  hosts: readonly HostView[],
  points: readonly Point[],
  from: number,
  to: number,
): { readonly kind: string; readonly line: Element } {
  const [a, b] = [points[from] ?? CENTRE, points[to] ?? CENTRE];
  const kind = kindOf(hosts[from]?.paths[to]).name;
  const line = svg(
    'line',
    { x1: a.x, y1: a.y, x2: (a.x + b.x) / 2, y2: (a.y + b.y) / 2, class: `path ${kind}` },
    svg('title', {}, pathSentence(hosts, from, to)),
  );
  return { kind, line };
}

function hostMark(host: HostView, at: number, { x, y }: Point, open: (host: number) => void): Element {
  const isBelow = y >= CENTRE.y - 1;
  const side = Math.abs(x - CENTRE.x) < 40 ? 'middle' : x > CENTRE.x ? 'start' : 'end';
  const shift = { middle: 0, start: 20, end: -20 }[side];
  const labelY = side === 'middle' ? y + (isBelow ? 28 : -40) : y;
  return svg(
    'g',
    {
      class: `host ${host.health}`,
      role: 'button',
      tabindex: 0,
      'data-focus': `map-${host.id}`,
      'aria-label': `${host.name}, ${host.health}`,
      click: () => open(at),
      keydown: (event) => {
        if (event instanceof KeyboardEvent && ['Enter', ' '].includes(event.key)) open(at);
      },
    },
    svg('circle', { cx: x, cy: y, r: 13 }),
    host.role === 'learner'
      ? null
      : svg('circle', { cx: x, cy: y, r: host.role === 'leader' ? 7 : 3.5, class: 'vote' }),
    svg('text', { x: x + shift, y: labelY, 'text-anchor': side, class: 'name' }, shorten(host.name)),
    svg('text', { x: x + shift, y: labelY + 16, 'text-anchor': side, class: 'detail' }, host.address ?? ''),
  );
}

function shorten(name: string): string {
  return name.length > 18 ? `${name.slice(0, 17)}…` : name;
}
