/**
 * The kinds of path between two hosts. These names are values in JSON and labels of metrics. Code that treats the kinds
 * differently keeps a `Record<PathKind, ...>`, so that the compiler reports it when a kind is added.
 */

/** The protocols that can be the tunnel of a network. */
export const TUNNEL_KINDS = ['vxlan', 'wireguard'] as const;
export type TunnelKind = (typeof TUNNEL_KINDS)[number];

/** All kinds, the most preferred first. `direct` is a plain route through the L2 that both hosts share. */
export const PATH_KINDS = ['direct', ...TUNNEL_KINDS] as const;
export type PathKind = (typeof PATH_KINDS)[number];

/** A value for some of the kinds, such as those that one peer has. */
export type ByKind<Value> = Readonly<Partial<Record<PathKind, Value>>>;

export function isPreferred(kind: PathKind, over: PathKind): boolean {
  return PATH_KINDS.indexOf(kind) < PATH_KINDS.indexOf(over);
}

/** The state of a path as text for users. JSON and metrics keep the values `proven` and `unproven`. */
export function pathStateText(state: string): string {
  if (state === 'proven') return 'up';
  return state === 'unproven' ? 'unverified' : state;
}

/** With up to this many peer subnets, all are probed at the rate for busy peers, so packets need not be counted. */
export const ALL_BUSY_SUBNETS_MAX = 12;
