/** The kinds of path between two hosts, from good to bad, each with its letter in `HostView.paths` and its label. */
import type { PathState } from '../../api/status.ts';
import { type HostView, PATH_LETTERS } from '../network-view.ts';

export interface PathStyle {
  readonly letter: string;
  /** The CSS class that gives the path its colour and dashes. */
  readonly name: string;
  readonly text: string;
}

const STYLES: Readonly<Record<PathState | 'unknown', PathStyle>> = {
  direct: { letter: PATH_LETTERS.direct, name: 'direct', text: 'direct' },
  vxlan: { letter: PATH_LETTERS.vxlan, name: 'tunnel', text: 'tunnel' },
  wireguard: { letter: PATH_LETTERS.wireguard, name: 'encrypted', text: 'encrypted' },
  unproven: { letter: PATH_LETTERS.unproven, name: 'unproven', text: 'unverified' },
  down: { letter: PATH_LETTERS.down, name: 'down', text: 'no path' },
  unknown: { letter: PATH_LETTERS.unknown, name: 'unknown', text: 'not known' },
};
export const PATH_STYLES: readonly PathStyle[] = Object.values(STYLES);

export function kindOf(letter: string | undefined): PathStyle {
  return PATH_STYLES.find((style) => style.letter === letter) ?? STYLES.unknown;
}

/** Counts a host's paths by kind, such as `3 direct, 1 no path`. */
export function pathCounts({ paths }: HostView): string {
  const parts = PATH_STYLES.flatMap(({ letter, text }) => {
    const found = paths.split(letter).length - 1;
    return found === 0 ? [] : [`${found} ${text}`];
  });
  return parts.join(', ') || 'alone';
}

/** A sentence that describes the path from host `from` to host `to`, as `from` reports it. */
export function pathSentence(hosts: readonly HostView[], from: number, to: number): string {
  const [a, b] = [hosts[from], hosts[to]];
  if (a === undefined || b === undefined) return '';
  const link = a.links?.[to] ?? null;
  const details = [
    kindOf(a.paths[to]).text,
    link?.rttMs == null ? null : `${link.rttMs} ms`,
    link?.loss == null ? null : `${Math.round(link.loss * 100)} % lost`,
    link?.reason,
  ];
  return `${a.name} to ${b.name}: ${details.filter((one) => one != null).join(', ')}`;
}

/** Groups the indexes of the hosts into sites. A site is a set of hosts that direct paths connect. */
export function sites(hosts: readonly HostView[]): readonly (readonly number[])[] {
  const isDirect = (from: number, to: number): boolean => hosts[from]?.paths[to] === PATH_LETTERS.direct;
  const found: number[][] = [];
  const seen = new Set<number>();
  for (const start of hosts.keys()) {
    if (seen.has(start)) continue;
    seen.add(start);
    const site = [start];
    for (const at of site)
      for (const to of hosts.keys())
        if (!seen.has(to) && (isDirect(at, to) || isDirect(to, at))) {
          seen.add(to);
          site.push(to);
        }
    found.push(site);
  }
  return found;
}
