/** The kinds of path between two hosts, from good to bad, each with its label. Pure. */
import type { PathState } from '../../../api/status.ts';
import type { HostView } from '../../network-view.ts';
import { PATH_LETTERS } from '../../path-letters.ts';

export interface PathStyle {
  /** The CSS class that gives the path its colour and dashes. */
  readonly name: string;
  readonly text: string;
}

export const STYLES: Readonly<Record<PathState | 'relayed' | 'unknown', PathStyle>> = {
  direct: { name: 'direct', text: 'direct' },
  vxlan: { name: 'tunnel', text: 'VXLAN' },
  wireguard: { name: 'encrypted', text: 'WireGuard' },
  relayed: { name: 'relayed', text: 'relayed' },
  unknown: { name: 'unknown', text: 'unknown' },
  unproven: { name: 'unproven', text: 'unverified' },
  down: { name: 'down', text: 'down' },
};
export const PATH_STYLES: readonly PathStyle[] = Object.values(STYLES);

const BY_LETTER = new Map(
  Object.entries(PATH_LETTERS).map(([state, letter]) => [letter, STYLES[state as PathState] ?? null]),
);

/** The kind of the path from a host to the one with index `to`; null for the host itself. */
export function kindOf({ paths, relays }: HostView, to: number): PathStyle | null {
  const style = BY_LETTER.get(paths.charAt(to)) ?? null;
  return style === STYLES.wireguard && to in relays ? STYLES.relayed : style;
}

export function isWorking(kind: PathStyle | null): boolean {
  return kind !== null && ![STYLES.unknown, STYLES.unproven, STYLES.down].includes(kind);
}

/** How many paths of each kind a host has, without the kinds of which it has none. */
export function pathCounts(host: HostView): readonly (readonly [PathStyle, number])[] {
  const counts = new Map<PathStyle | null, number>();
  for (let to = 0; to < host.paths.length; to++) {
    const kind = kindOf(host, to);
    counts.set(kind, (counts.get(kind) ?? 0) + 1);
  }
  return PATH_STYLES.filter((style) => counts.has(style)).map((style) => [style, counts.get(style) ?? 0]);
}

export interface RelayedPath {
  /** The indexes of the two hosts, the lower first. */
  readonly ends: readonly [number, number];
  readonly relay: string;
}

/** The relayed paths, each once although both of its ends report it. */
export function relayedPaths(hosts: readonly HostView[]): readonly RelayedPath[] {
  return hosts.flatMap(({ relays }, from) =>
    Object.entries(relays).flatMap(([key, relay]): readonly RelayedPath[] => {
      const to = Number(key);
      if (from < to) return [{ ends: [from, to], relay }];
      return hosts[to]?.relays[from] === relay ? [] : [{ ends: [to, from], relay }];
    }),
  );
}

/** A sentence that describes the path from host `from` to host `to`, as `from` reports it. */
export function pathSentence(hosts: readonly HostView[], from: number, to: number): string {
  const [a, b] = [hosts[from], hosts[to]];
  if (a === undefined || b === undefined) return '';
  const link = a.links?.[to] ?? null;
  const details = [
    kindOf(a, to)?.text,
    to in a.relays ? `through ${a.relays[to]}` : null,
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
